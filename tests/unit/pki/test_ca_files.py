"""Tests reading CA files in the formats that openssl and editors write, with TLS handshakes."""

import codecs
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from strongroom.cluster.pki.ca_files import (
    CA_FILE_BYTES,
    mark_trust_anchors,
    read_authorities,
    tls_context,
)
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.servers.hook_endpoint import read_system_ca_bundle


@pytest.fixture(scope="module")
def certificates(tmp_path_factory) -> Path:
    """A directory of CA and server certificates that lack the keyUsage extension.

    Most OpenSSL guides produce such certificates, but Python 3.13 refuses them by default.
    """
    directory = tmp_path_factory.mktemp("ca")
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for name, more in {
        "root": "",
        "issuing": "-CA root.pem -CAkey root.key",
        "sibling": "-CA root.pem -CAkey root.key",
        "server": "-CA issuing.pem -CAkey issuing.key -addext subjectAltName=DNS:server.test "
        "-addext basicConstraints=CA:FALSE",
    }.items():
        run_script(f"{new} -subj /CN={name} -keyout {name}.key -out {name}.pem {more}", directory)
    run_script("cat server.pem issuing.pem >chain.pem", directory)
    (directory / "system.pem").write_bytes(read_system_ca_bundle())
    (directory / "bom").write_bytes(codecs.BOM_UTF8)
    return directory


def run_script(script, directory):
    words = ["/bin/sh", "-ec", script]
    return subprocess.run(words, cwd=directory, check=True, capture_output=True).stdout


def verifies_server(client, certificates, name="server.test"):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(certificates / "chain.pem", certificates / "server.key")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_end = client.wrap_bio(to_client, to_server, server_hostname=name)
    for end in (client_end, server.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    try:
        client_end.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def build_context_like_psql(authorities, directory):
    (directory / "marked.pem").write_bytes(mark_trust_anchors(authorities))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(directory / "marked.pem")
    return context


PKCS_7 = "openssl crl2pkcs7 -nocrl -certfile sibling.pem -certfile root.pem"
RIGHT = {
    "root": "cat root.pem",
    "issuing CA alone": "cat issuing.pem",
    "BOMs": "cat bom sibling.pem bom root.pem",
    "Latin-1 comment": r"printf '# Universit\344t\n'; cat root.pem",
    "description": "openssl x509 -text -in root.pem",
    "CRLF and indented": r"sed 's/.*/  &\r/' root.pem",
    "joined without a line end": "head -c -1 sibling.pem; cat root.pem",
    "system bundle": "cat system.pem root.pem",
    "with a key": "cat root.key root.pem server.key",
    "trusted": "openssl x509 -addtrust serverAuth -in root.pem",
    "DER": "openssl x509 -outform DER -in root.pem",
    "PKCS 7": PKCS_7,
    "PKCS 7 of Windows": f"{PKCS_7} | sed 's/ PKCS7/ CERTIFICATE/'",
    "PKCS 7 in DER": f"{PKCS_7} -certfile system.pem -outform DER",
}
WRONG = {
    "another CA of the root": "cat sibling.pem",
    "commented out": "cat sibling.pem; sed '1s/^/# /' root.pem",
    "rejected": "openssl x509 -addreject serverAuth -in root.pem",
}


@pytest.mark.parametrize("form", [*RIGHT, *WRONG])
def test_server_is_trusted_only_if_its_ca_is_in_the_ca_file_whatever_the_file_format(
    certificates, tmp_path, form
):
    authorities = read_authorities(run_script((RIGHT | WRONG)[form], certificates), "file")
    assert "PRIVATE" not in authorities
    assert read_authorities(authorities.encode(), "request") == authorities
    for context in (tls_context(authorities), build_context_like_psql(authorities, tmp_path)):
        assert verifies_server(context, certificates) == (form in RIGHT)
        assert not verifies_server(context, certificates, "other.test")


def test_servers_own_certificate_works_as_ca_file(certificates):
    assert verifies_server(tls_context((certificates / "server.pem").read_text()), certificates)


def test_system_trust_store_is_used_only_without_ca_file(certificates, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates / "root.pem"))
    assert verifies_server(tls_context(""), certificates)
    assert not verifies_server(
        tls_context((certificates / "sibling.pem").read_text()), certificates
    )


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("true", "is empty"),
        ("echo", "is empty"),
        ("iconv -t UTF-16 root.pem", "is not UTF-8"),
        ("cat sibling.pem; iconv -t UTF-16LE root.pem", "is not UTF-8"),
        ("cat bom", "holds no certificate"),
        ("cat root.key", "holds no certificate"),
        ("cat sibling.pem; head -n 3 root.pem", "is damaged"),
        ("cat sibling.pem; sed 3d root.pem", "is damaged"),
        ("sed 's/PRIVATE KEY/CERTIFICATE/' root.key", "is damaged"),
        ("openssl x509 -outform DER <root.pem; openssl pkey -outform DER <root.key", "is damaged"),
        ("openssl pkcs12 -export -in root.pem -inkey root.key -passout pass:", "another format"),
        ("openssl crl2pkcs7 -nocrl", "is damaged|holds no certificate"),
        (f"cat root.pem; head -c {CA_FILE_BYTES} /dev/zero", "larger than 4 MiB"),
    ],
)
def test_invalid_ca_file_is_refused_with_the_cause(certificates, script, message):
    with pytest.raises(InvalidRequest, match=message):
        read_authorities(run_script(script, certificates), "file")


def test_certificate_with_non_text_subject_is_not_marked_as_trust_anchor(certificates):
    der = ssl.PEM_cert_to_DER_cert((certificates / "issuing.pem").read_text())
    odd = ssl.DER_cert_to_PEM_cert(der.replace(b"\x0c\x07issuing", b"\x09\x07issuing")).encode()
    assert mark_trust_anchors(read_authorities(odd, "the file")) == odd
