"""Calls to the provider follow HTTPS_PROXY and NO_PROXY."""

from base64 import b64encode

import pytest

from strongroom.cluster.features.sign_on.provider import Web
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import Unavailable
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.id_tokens import signing_provider
from tests.harness.servers.proxy import tunnel_proxy


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Start an identity provider and an HTTPS proxy, and set HTTPS_PROXY.

    Yield the provider, the proxy, and a URL for the provider's signing keys. That URL is reachable
    only through the proxy.
    """
    for name in ("https_proxy", "no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with signing_provider(tmp_path) as provider, tunnel_proxy(provider.issuer) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", proxy.url.replace("//", "//ada:c4n4ry%40@"))
        yield provider, proxy, f"https://127.0.0.1:{find_free_ports(1)[0]}/keys"


def test_identity_provider_is_reached_through_https_proxy_unless_exempted(site, monkeypatch):
    provider, proxy, hidden = site
    web = Web(provider.authorities, Clock())
    assert web.get(hidden, dict)["keys"]
    login = "Basic " + b64encode(b"ada:c4n4ry@").decode()
    assert proxy.requests == [(hidden.split("/")[2], login)]
    monkeypatch.setenv("NO_PROXY", "example.org,127.0.0.1")
    assert web.find(provider.issuer).issuer == provider.issuer
    assert len(proxy.requests) == 1


def test_providers_tls_certificate_is_verified_when_connecting_through_a_proxy(site):
    provider, _, hidden = site
    with pytest.raises(Unavailable, match="HTTPS_PROXY: the certificate does not verify"):
        Web("", Clock()).get(hidden, dict)
    assert provider.requested_paths == []


def test_identity_provider_is_contacted_directly_if_the_proxy_refuses_the_connection(
    site, monkeypatch
):
    provider, proxy, hidden = site
    web, proxy.status = Web(provider.authorities, Clock()), 407
    assert web.find(provider.issuer).issuer == provider.issuer
    with pytest.raises(Unavailable, match=r"cannot be used .*HTTPS_PROXY: status 407"):
        web.get(hidden, dict)
    monkeypatch.setenv("HTTPS_PROXY", "socks5://ada:c4n4ry@127.0.0.1:1")
    with pytest.raises(Unavailable, match="must read http://") as refused:
        web.get(hidden, dict)
    assert "c4n4ry" not in refused.value.message
