"""Tests TLS contexts and caller identification. The attacks are in tests/processes/attacks."""

import os
import socket
import ssl
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from strongroom.cluster.host.system import Clock
from strongroom.cluster.host.system_calls import create_memory_file
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, Unauthenticated
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from tests.harness.components.authority import (
    CLIENT,
    SERVER,
    TRUST_DOMAIN,
    ClusterAuthority,
    Credential,
)
from tests.harness.fakes.clock import ManualClock


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


def build_server_context(cluster: ClusterAuthority, who: Credential) -> ssl.SSLContext:
    return tls.server_context(who.chain_pem, who.key_pem, cluster.control_der)


def build_client_context(cluster: ClusterAuthority, who: Credential) -> ssl.SSLContext:
    return tls.client_context(cluster.control_der, who.chain_pem, who.key_pem)


def test_handshake_between_node_and_manager_yields_manager_identity(cluster: ClusterAuthority):
    manager, node = cluster.issue(Kind.MANAGER, "m1"), cluster.issue(Kind.NODE)
    met = tls.try_handshake(
        build_server_context(cluster, manager), build_client_context(cluster, node), TRUST_DOMAIN
    )
    assert met == SpiffeId(TRUST_DOMAIN, Kind.MANAGER, "m1")


def test_server_without_client_cas_requires_no_client_certificate(cluster: ClusterAuthority):
    manager = cluster.issue(Kind.MANAGER)
    server = tls.server_context(manager.chain_pem, manager.key_pem, None)
    tls.try_handshake(server, tls.client_context(cluster.control_der), TRUST_DOMAIN)


def test_client_and_server_use_only_tls_1_3_and_no_session_tickets(cluster: ClusterAuthority):
    server = build_server_context(cluster, cluster.issue(Kind.MANAGER))
    assert server.minimum_version == ssl.TLSVersion.TLSv1_3
    assert server.num_tickets == 0
    assert tls.client_context(cluster.control_der).minimum_version == ssl.TLSVersion.TLSv1_3
    assert tls.unverified_context().minimum_version == ssl.TLSVersion.TLSv1_3


def test_empty_ca_list_is_refused(cluster: ClusterAuthority) -> None:
    """An empty list of CAs must not turn off the check of client certificates."""
    manager = cluster.issue(Kind.MANAGER)
    with pytest.raises(InvalidRequest):
        tls.server_context(manager.chain_pem, manager.key_pem, [])
    with pytest.raises(InvalidRequest):
        tls.client_context([])


def test_private_key_that_does_not_match_the_certificate_is_refused(cluster: ClusterAuthority):
    manager, other = cluster.issue(Kind.MANAGER), cluster.issue(Kind.MANAGER)
    with pytest.raises(InvalidRequest) as caught:
        tls.server_context(manager.chain_pem, other.key_pem, cluster.control_der)
    assert "PRIVATE" not in str(caught.value)


def list_open_descriptors() -> set[str]:
    return {entry.name for entry in Path("/proc/self/fd").iterdir()}


def test_loading_a_key_leaves_no_descriptor_open(cluster: ClusterAuthority) -> None:
    manager = cluster.issue(Kind.MANAGER)
    before = list_open_descriptors()
    build_server_context(cluster, manager)
    with pytest.raises(InvalidRequest):
        tls.server_context(manager.chain_pem, b"", cluster.control_der)
    assert list_open_descriptors() <= before


@pytest.mark.needs_root
def test_key_loads_in_non_dumpable_process(cluster: ClusterAuthority, tmp_path: Path) -> None:
    """TLS keys are loaded through /proc/self, which belongs to the root user once a process sets
    PR_SET_DUMPABLE to 0. An unprivileged process must still be able to load them.
    """
    manager = cluster.issue(Kind.MANAGER)
    script = (
        "import ctypes, os, ssl, sys\n"
        "from strongroom.cluster.pki import tls\n"
        "chain, key = sys.stdin.buffer.read().split(b'|')\n"
        "os.setgid(12345); os.setuid(12345)\n"
        "assert ctypes.CDLL(None).prctl(4, 0, 0, 0, 0) == 0\n"
        "tls.load_chain(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), chain, key)\n"
    )
    run = subprocess.run(
        [sys.executable, "-c", script],
        input=manager.chain_pem + b"|" + manager.key_pem,
        capture_output=True,
        check=False,
        timeout=60,
    )
    assert run.returncode == 0, run.stderr


def test_importing_the_tls_module_does_not_import_the_cryptography_package() -> None:
    """The CLI imports the TLS module, so any large package that it loads would slow every command's
    start.
    """
    script = (
        "import sys, strongroom.cluster.pki.tls, strongroom.cluster.protocol.https_client\n"
        "print([m for m in ('cryptography', 'msgspec', 'logging', 'http.client', 'asyncio', "
        "'structlog', 'random') if m in sys.modules])"
    )
    run = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, check=True, text=True, timeout=60
    )
    assert run.stdout.strip() == "[]"


def test_caller_identity_is_read_from_leaf_certificate(cluster: ClusterAuthority) -> None:
    node = cluster.issue(Kind.NODE, "n1")
    caller = tls.caller_from_der(node.der)
    assert caller.identity == SpiffeId(TRUST_DOMAIN, Kind.NODE, "n1")
    assert caller.serial == node.certificate.serial_number
    assert caller.fingerprint == node.fingerprint
    assert caller.not_after_s == node.certificate.not_valid_after_utc.timestamp()


NODE = "spiffe://lab.test/node/n1"


@pytest.mark.parametrize(
    "uris",
    [
        [],
        [NODE, "spiffe://lab.test/manager/m1"],
        ["https://lab.test/node/n1"],
        ["spiffe://lab.test/node/n1/"],
        ["spiffe://lab.test/../lab.test/node/n1"],
        ["spiffe://lab.test/root/n1"],
        ["SPIFFE://lab.test/node/n1"],
    ],
    ids=str,
)
def test_certificate_without_single_valid_spiffe_id_is_unauthenticated(
    cluster: ClusterAuthority, uris: list[str]
) -> None:
    with pytest.raises(Unauthenticated):
        tls.caller_from_der(cluster.forge(uris).der)


def test_certificate_without_client_auth_usage_is_unauthenticated(cluster: ClusterAuthority):
    tls.caller_from_der(cluster.forge([NODE], uses=[CLIENT]).der)
    with pytest.raises(Unauthenticated):
        tls.caller_from_der(cluster.forge([NODE], uses=[SERVER]).der)


def test_caller_cannot_authenticate_with_a_ca_certificate_or_a_malformed_certificate(
    cluster: ClusterAuthority,
):
    with pytest.raises(Unauthenticated):
        tls.caller_from_der(cluster.forge([NODE], is_authority=True).der)
    with pytest.raises(Unauthenticated):
        tls.caller_from_der(b"\x30\x00")


def test_reloaded_context_serves_the_new_certificate(cluster: ClusterAuthority) -> None:
    node, operator = cluster.issue(Kind.NODE), cluster.issue(Kind.MANAGER, "probe")
    live = tls.LiveContext(build_server_context(cluster, cluster.issue(Kind.MANAGER, "old")))
    client = build_client_context(cluster, node)
    assert tls.try_handshake(live.front, client, TRUST_DOMAIN).subject == "old"
    renewed = build_server_context(cluster, cluster.issue(Kind.MANAGER, "new"))
    live.reload(renewed, build_client_context(cluster, operator), TRUST_DOMAIN)
    assert tls.try_handshake(live.front, client, TRUST_DOMAIN).subject == "new"


def test_reloaded_context_trusts_new_ca_and_rejects_old_ca(cluster: ClusterAuthority) -> None:
    old_node = cluster.issue(Kind.NODE)
    later = cluster.create_control_authority()
    new_manager = cluster.issue(Kind.MANAGER, authority=later)
    new_node = cluster.issue(Kind.NODE, authority=later)
    trusted = [later.to_der()[0]]
    clients = {
        who: tls.client_context([*cluster.control_der, *trusted], who.chain_pem, who.key_pem)
        for who in (old_node, new_node)
    }
    live = tls.LiveContext(build_server_context(cluster, cluster.issue(Kind.MANAGER)))
    tls.try_handshake(live.front, clients[old_node], TRUST_DOMAIN)
    with pytest.raises(InvalidRequest):
        tls.try_handshake(live.front, clients[new_node], TRUST_DOMAIN)
    renewed = tls.server_context(new_manager.chain_pem, new_manager.key_pem, trusted)
    live.reload(renewed, clients[new_node], TRUST_DOMAIN)
    tls.try_handshake(live.front, clients[new_node], TRUST_DOMAIN)
    with pytest.raises(InvalidRequest):
        tls.try_handshake(live.front, clients[old_node], TRUST_DOMAIN)


@pytest.mark.parametrize("who", ["expired", "foreign", "node", "lenient"])
def test_server_keeps_its_tls_configuration_if_the_replacement_is_invalid_or_insecure(
    cluster: ClusterAuthority, who: str
) -> None:
    past = ManualClock(Clock().now() - timedelta(hours=2))
    manager, lenient = (cluster.issue(Kind.MANAGER, name) for name in ("works", "lenient"))
    node = cluster.issue(Kind.NODE)
    bad = {
        "expired": build_server_context(cluster, cluster.issue(Kind.MANAGER, clock=past)),
        "foreign": build_server_context(cluster, ClusterAuthority().issue(Kind.MANAGER)),
        "node": build_server_context(cluster, node),
        "lenient": tls.server_context(lenient.chain_pem, lenient.key_pem, None),
    }[who]
    live = tls.LiveContext(build_server_context(cluster, manager))
    with pytest.raises((InvalidRequest, PermissionDenied)):
        live.reload(bad, build_client_context(cluster, manager), TRUST_DOMAIN)
    served = tls.try_handshake(live.front, build_client_context(cluster, node), TRUST_DOMAIN)
    assert served.subject == "works"


def test_server_refuses_a_client_without_a_certificate(cluster: ClusterAuthority) -> None:
    server = build_server_context(cluster, cluster.issue(Kind.MANAGER))
    node = cluster.issue(Kind.NODE)
    for chain, key in ((None, None), (node.chain_pem, None), (None, node.key_pem)):
        client = tls.client_context(cluster.control_der, chain, key)
        with pytest.raises(InvalidRequest):
            tls.try_handshake(server, client, TRUST_DOMAIN)


def test_tls_client_context_verifies_the_server_unless_created_as_unverified(
    cluster: ClusterAuthority,
):
    assert tls.unverified_context().verify_mode == ssl.CERT_NONE
    assert tls.client_context(cluster.control_der).verify_mode == ssl.CERT_REQUIRED


def test_every_tls_context_sets_x509_strict_and_disables_tickets_and_compression(
    cluster: ClusterAuthority,
) -> None:
    server = build_server_context(cluster, cluster.issue(Kind.MANAGER))
    for context in (server, tls.client_context(cluster.control_der), tls.unverified_context()):
        assert ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION in context.options
        assert ssl.VERIFY_X509_STRICT in context.verify_flags


def test_temporary_copy_of_the_tls_private_key_is_zeroed_after_loading(
    cluster: ClusterAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager, descriptor = cluster.issue(Kind.MANAGER), create_memory_file("test")
    monkeypatch.setattr(tls, "create_memory_file", lambda _name: os.dup(descriptor))
    with os.fdopen(descriptor, "rb") as memory:
        build_server_context(cluster, manager)
        assert set(memory.read()) == {0}


def test_caller_identity_includes_the_key_id_of_the_issuing_ca(cluster: ClusterAuthority):
    issuer = tls.caller_from_der(cluster.issue(Kind.NODE).der).issuer
    assert issuer == tls.key_id_of(cluster.control_der[0]) != tls.key_id_of(cluster.root_der)


def test_tls_client_connects_without_a_server_host_name(cluster: ClusterAuthority) -> None:
    with tls.client_context(cluster.control_der).wrap_socket(socket.socket()) as connection:
        assert connection.server_hostname is None


def test_try_handshake_raises_if_handshake_does_not_finish(
    cluster: ClusterAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager = cluster.issue(Kind.MANAGER)
    monkeypatch.setattr(tls, "_REHEARSAL_ROUNDS", 1)
    with pytest.raises(InvalidRequest):
        tls.try_handshake(
            build_server_context(cluster, manager),
            build_client_context(cluster, manager),
            TRUST_DOMAIN,
        )
