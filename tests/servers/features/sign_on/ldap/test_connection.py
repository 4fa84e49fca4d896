"""No password goes to a server that is not verified; a broken server fails quickly."""

import asyncio
import re
import ssl
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
import uvloop

from strongroom.cluster.features.sign_on.ldap import connection, reader
from strongroom.cluster.features.sign_on.ldap.connection import Connection, Decoder
from strongroom.cluster.features.sign_on.ldap.names import parse_server
from strongroom.cluster.features.sign_on.ldap.searches import Match, ServerFailed
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.servers.directory import READER, READER_PASSWORD, SUFFIX
from tests.harness.servers.hook_endpoint import Authority

START_TLS_DONE = bytes.fromhex("300c 020101 7807 0a0100 0400 0400")
BIND_DONE = bytes.fromhex("300c 020102 6107 0a0100 0400 0400")


@pytest.mark.parametrize("scheme", ["url", "start_tls_url"])
def test_ldaps_and_start_tls_work_on_uvloop(slapd, scheme):
    async def search():
        server = parse_server(getattr(slapd, scheme))
        with closing(
            await Connection.open(server, tls_context(slapd.ca_file.read_text()))
        ) as opened:
            assert await opened.bind(READER, SecretBytes(READER_PASSWORD.encode()))
            return await opened.search(SUFFIX, [[Match("cn", b"strongroom")]], ["cn"])

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        (entry,) = runner.run(search())
    assert entry.get_values("CN") == [b"strongroom"]


@pytest.mark.threat("T-157")
@pytest.mark.control("T-157", without="cluster/pki/ca_files.py::tls_context")
@pytest.mark.parametrize("scheme", ["url", "start_tls_url"])
async def test_no_password_goes_to_an_unverified_server(cluster, scheme, tmp_path, monkeypatch):
    monkeypatch.setenv("LDAPTLS_REQCERT", "never")
    url, other = getattr(cluster.server, scheme), Authority().write(tmp_path).read_text()
    cluster.server.add_person("bob")
    for settings in (
        {"urls": [url], "authorities": other},
        {"urls": [url], "authorities": ""},
    ):
        with pytest.raises(InvalidRequest, match="certificate is not trusted"):
            await cluster.connect(**settings)
    assert cluster.server.count_binds(READER) == 0

    def trusting(_authorities):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    monkeypatch.setattr(reader, "tls_context", trusting)
    await cluster.connect(urls=[url], authorities=other)
    assert cluster.server.count_binds(READER) > 0


@pytest.mark.threat("T-157")
async def test_a_certificate_for_another_address_is_refused(cluster):
    server = cluster.server
    urls = [url.replace("127.0.0.1", "127.0.0.2") for url in (server.url, server.start_tls_url)]
    server.process.argv[server.process.argv.index("-h") + 1] += " " + " ".join(urls)
    server.restart()
    for url in urls:
        with pytest.raises(InvalidRequest, match="not trusted: IP address mismatch"):
            await cluster.connect(urls=[url])
    assert server.count_binds(READER) == 0


@pytest.mark.threat("T-157")
async def test_a_server_without_start_tls_gets_no_password(cluster):
    cluster.server.restart(tls=False)
    with pytest.raises(InvalidRequest, match="does not offer StartTLS"):
        await cluster.connect(urls=[cluster.server.start_tls_url])
    assert cluster.server.count_binds(READER) == 0


@asynccontextmanager
async def run_fake_server(handle):
    async def serve(incoming, outgoing):
        with closing(outgoing), suppress(OSError):
            await incoming.read(100)
            await handle(outgoing)
            await incoming.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield parse_server(f"ldap://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


@pytest.mark.threat("T-157")
async def test_plaintext_response_sent_before_the_tls_handshake_is_not_trusted(tmp_path):
    authority = Authority()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue(tmp_path, "server", server=True))

    async def inject(outgoing):
        outgoing.write(START_TLS_DONE + BIND_DONE)
        await outgoing.start_tls(context)

    async with run_fake_server(inject) as server:
        with pytest.raises(ServerFailed, match="before TLS"):
            await Connection.open(server, tls_context(authority.write(tmp_path).read_text()))


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"", "no response in time"),
        (b"HTTP/1.1 400 Bad Request\r\n", "not LDAP"),
        (bytes.fromhex("30847fffffff"), "too large"),
    ],
)
async def test_silent_or_non_ldap_server_fails_with_reason(sent, reason, monkeypatch):
    monkeypatch.setattr(connection, "RESPONSE_S", 3.0 if sent else 0.05)

    async def send(outgoing):
        outgoing.write(sent)

    async with run_fake_server(send) as server:
        with pytest.raises(ServerFailed, match=reason):
            await Connection.open(server, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


def test_truncated_ldap_search_result_raises_a_server_failed_error():
    decoder = Decoder()
    decoder.session.search_request(SUFFIX)
    decoder.pending += bytes.fromhex("3009 020101 6404 0409 6162")
    with pytest.raises(ServerFailed):
        decoder.take_message()


def test_sansldap_library_is_imported_only_by_the_connection_module():
    modules = Path(connection.__file__).resolve().parents[2].rglob("*.py")
    importing = [
        module.name
        for module in modules
        if re.search(r"(from|import) sansldap", module.read_text())
    ]
    assert importing == ["connection.py"]


async def test_error_suggests_a_client_certificate_if_server_disconnects_at_first_ldap_bind(
    tmp_path,
):
    authority = Authority()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue(tmp_path, "server", server=True))
    context.verify_mode = ssl.CERT_REQUIRED

    async def demand(outgoing):
        outgoing.write(START_TLS_DONE)
        await outgoing.start_tls(context)

    async with run_fake_server(demand) as server:
        trusted = tls_context(authority.write(tmp_path).read_text())
        with (
            closing(await Connection.open(server, trusted)) as opened,
            pytest.raises(ServerFailed, match="client certificate"),
        ):
            await opened.bind(READER, SecretBytes(b"any"))
