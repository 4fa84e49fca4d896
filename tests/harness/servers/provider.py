"""Runs a real identity provider, npm's `oidc-provider`, on loopback with a private CA."""

import html
import json
import re
import shutil
import socket
import subprocess
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urljoin

import pytest

from strongroom.cluster.pki.ca_files import tls_context
from tests.harness.clusters.running import TIMEOUT_S, wait_until
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.hook_endpoint import Authority

PACKAGES = Path(__file__).parents[3] / "build/provider/node_modules"
PROGRAM = Path(__file__).parents[1] / "oidc/provider.mjs"
CLIENT_SECRET = "c4n4ry+secret/of:the%client"
"""The secret of the OIDC client named `with-secret`."""


@dataclass(frozen=True)
class IdentityProvider:
    """The issuer URL and CA file of a running identity provider."""

    issuer: str
    ca_file: Path


@dataclass(frozen=True)
class OidcProvider(IdentityProvider):
    """`oidc-provider`, where a person signs on with their name and any password."""

    accounts: Path

    def set_accounts(self, **people: Mapping[str, Any]) -> None:
        """Replace the provider's accounts; each keyword maps a user name to its claims."""
        self.accounts.write_text(json.dumps(people))


@contextmanager
def identity_provider(directory: Path) -> Iterator[OidcProvider]:
    """Run a provider; skip the test where it is not installed."""
    node = shutil.which("node")
    if node is None or not PACKAGES.exists():
        pytest.skip("no identity provider: run tools/setup_peers.sh clients")
    authority = Authority("identity provider")
    certificate, key = authority.issue(directory, "provider", server=True)
    accounts = directory / "accounts.json"
    accounts.write_text("{}")
    (port,) = find_free_ports(1)
    log = directory / "provider.log"
    words = [node, PROGRAM, PACKAGES, str(port), certificate, key, accounts]
    with log.open("wb") as output:
        child = subprocess.Popen(words, stdout=output, stderr=output)
    try:
        wait_until(lambda: is_listening(child, port, log), "the identity provider listens")
        yield OidcProvider(f"https://127.0.0.1:{port}", authority.write(directory), accounts)
    finally:
        child.kill()
        child.wait()


def is_listening(child: subprocess.Popen[bytes], port: int, log: Path) -> bool:
    """Return True once a provider accepts connections; fail if it has ended."""
    assert child.poll() is None, log.read_text()
    with socket.create_connection(("127.0.0.1", port), timeout=5):
        return True


class SignOnBrowser:
    """A minimal browser that keeps cookies and submits an identity provider's login forms."""

    def __init__(self, provider: IdentityProvider) -> None:
        context = tls_context(provider.ca_file.read_text())
        self._opener = urllib.request.build_opener(
            urllib.request.HTTPSHandler(context=context), urllib.request.HTTPCookieProcessor()
        )

    def visit(self, address: str, **typed: str) -> str:
        """Open an address, fill in every form that follows, and return the last page."""
        page, address = self._open(address)
        while form := re.search(r'<form[^>]* action="([^"]+)"', page):
            hidden = dict(re.findall(r'type="hidden" name="([^"]+)" value="([^"]*)"', page))
            fields = {**hidden, "password": "any", **typed}
            target = urljoin(address, html.unescape(form[1]))
            page, address = self._open(target, urlencode(fields).encode())
        return page

    def refuse(self, address: str) -> str:
        """Open a login URL, follow its cancel link, and return the resulting page."""
        page, address = self._open(address)
        link = re.search(r'href="([^"]+/abort)"', page)
        assert link is not None, page
        return self._open(urljoin(address, link[1]))[0]

    def _open(self, address: str, body: bytes | None = None) -> tuple[str, str]:
        with self._opener.open(address, body, timeout=TIMEOUT_S) as response:
            return response.read().decode(), response.url
