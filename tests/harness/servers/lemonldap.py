"""A second real identity provider on loopback: LemonLDAP::NG, with its demonstration accounts.

The password of an account is its name; `dwho` is in the group `timelords`.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from joserfc.jwk import RSAKey

from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.hook_endpoint import Authority
from tests.harness.servers.provider import CLIENT_SECRET, IdentityProvider, is_listening

PORTAL = Path("/usr/share/lemonldap-ng/portal")
CLIENTS = {
    "rs384": {"IDTokenSignAlg": "RS384", "Public": 1},
    "rs512": {"IDTokenSignAlg": "RS512", "ClientSecret": CLIENT_SECRET},
    "hs512": {"IDTokenSignAlg": "HS512", "ClientSecret": CLIENT_SECRET},
}


@contextmanager
def run_lemonldap(directory: Path, redirect_port: int) -> Iterator[IdentityProvider]:
    """Run the identity provider LemonLDAP::NG, or skip the test if it is not installed.

    The yielded provider's `ca_file` contains only an intermediate CA, without its root CA.
    """
    plackup = shutil.which("plackup")
    if plackup is None or not PORTAL.exists():
        pytest.skip("no LemonLDAP::NG: run tools/install_test_packages.sh")
    authority = Authority("issuing", parent=Authority())
    certificate, key = authority.issue(directory, "portal", server=True)
    (port,) = find_free_ports(1)
    issuer = f"https://127.0.0.1:{port}"
    settings = _build_portal_settings(directory, issuer) | _build_client_settings(redirect_port)
    (directory / "lmConf-1.json").write_text(json.dumps(settings))
    ini, log = directory / "lemonldap-ng.ini", directory / "portal.log"
    ini.write_text(
        "[all]\nlogLevel = warn\nlogger = Lemonldap::NG::Common::Logger::Std\n"
        f"[configuration]\ntype = File\ndirName = {directory}\n"
        f"[portal]\ntemplateDir = {PORTAL}/templates\nstaticPrefix = /static\nlanguages = en\n"
    )
    words = [
        plackup, "--env", "deployment", "--host", "127.0.0.1", "--port", str(port), "--enable-ssl",
        "--ssl-cert-file", certificate, "--ssl-key-file", key, PORTAL / "htdocs/index.psgi",
    ]  # fmt: skip
    environment = {"PATH": os.defpath, "LLNG_DEFAULTCONFFILE": str(ini)}
    with log.open("wb") as output:
        child = subprocess.Popen(words, stdout=output, stderr=output, env=environment)
    try:
        wait_until(lambda: is_listening(child, port, log), "LemonLDAP::NG listens")
        yield IdentityProvider(issuer, authority.write(directory))
    finally:
        child.kill()
        child.wait()


def _build_portal_settings(directory, issuer):
    signer = RSAKey.generate_key(2048)
    sessions = {"Directory": str(directory), "LockDirectory": str(directory)}
    return {
        "cfgNum": 1,
        "cfgDate": 1,
        "key": "only for tests",
        "portal": f"{issuer}/",
        "domain": "127.0.0.1",
        "locationRules": {"127.0.0.1": {"default": "accept"}},
        "authentication": "Demo",
        "userDB": "Same",
        "globalStorage": "Apache::Session::File",
        "globalStorageOptions": sessions,
        "persistentStorage": "Apache::Session::File",
        "persistentStorageOptions": sessions,
        "localSessionStorageOptions": {"cache_root": str(directory)},
        "issuerDBOpenIDConnectActivation": 1,
        "oidcServiceMetaDataIssuer": issuer,
        "oidcServiceIgnoreScopeForClaims": 1,  # as in the package's own configuration
        "oidcServiceKeyIdSig": "first",
        "oidcServicePrivateKeySig": signer.as_pem(private=True).decode(),
        "oidcServicePublicKeySig": signer.as_pem(private=False).decode(),
    }


def _build_client_settings(redirect_port):
    shared = {
        "RedirectUris": f"http://127.0.0.1:{redirect_port}/signed-on",
        "RequirePKCE": 1,
        "BypassConsent": 1,
    }
    options = {
        client: {
            f"oidcRPMetaDataOptions{name}": value
            for name, value in {"ClientID": client, **shared, **own}.items()
        }
        for client, own in CLIENTS.items()
    }
    claims = {"email": "mail", "groups": "groups"}
    return {
        "oidcRPMetaDataOptions": options,
        "oidcRPMetaDataExportedVars": dict.fromkeys(CLIENTS, claims),
    }
