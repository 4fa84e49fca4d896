"""Fuzz targets for data that arrives over a network or a local socket."""

import asyncio
import base64
import contextlib
import json
import socket
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Final, get_args

import h11
import msgspec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from joserfc.jwk import KeySet

from strongroom.agent.features.vault_api import kv
from strongroom.agent.features.volume_plugin import server as plugin_server
from strongroom.agent.host.local_http import read_request, server_side
from strongroom.agent.membership.identity import check_leaf
from strongroom.agent.workload import call, requests
from strongroom.cluster.api.bodies import decode_body
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.service_specs import changed_spec
from strongroom.cluster.features.hook_programs.mariadb_account import (
    format_rules,
    parse_definition,
    parse_privileges,
)
from strongroom.cluster.features.sign_on import claims, flows, provider, proxy
from strongroom.cluster.features.sign_on.id_token import UnknownKey, read_id_token, read_keys
from strongroom.cluster.features.sign_on.login_address import LoginAddress
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.csr import OldLeaf, check_received
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys, Recipient, staged
from strongroom.cluster.pki.tls import caller_from_der
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol import https_client, ids, responses, wire
from strongroom.cluster.protocol.addresses import parse_loopback_url
from strongroom.cluster.protocol.api.docker import DockerServiceUpdate
from strongroom.cluster.protocol.errors import ClusterError, InvalidRequest
from strongroom.cluster.protocol.https_client import Deadline
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.seal.aead import hpke_keypair, hpke_open, hpke_seal
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.node import InMemoryLocalApi
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.servers.id_tokens import (
    build_claims,
    build_sign_on_record,
    generate_signer,
    sign_id_token,
)
from tests.search.fuzz.messages import encode_example
from tests.search.fuzz.target import CANARY, Target
from tests.unit.features.docker_api.present_service import PRESENT, build_docker_spec

ENTROPY: Final = SeededEntropy(5)
AUTHORITY: Final = ClusterAuthority()
NODE: Final = AUTHORITY.issue(Kind.NODE, "node-c4n4ry77")
KEY: Final = csr.key_from_pem(NODE.key_pem)
REQUEST: Final = csr.make_csr(KEY)
DER_WORDS: Final = (
    bytes.fromhex("020102"),  # version 2 of something that has none
    bytes.fromhex("06032b6570"),  # Ed25519
    bytes.fromhex("06082a8648ce3d030107"),  # P-256
    bytes.fromhex("06052b81040022"),  # P-384
    bytes.fromhex("0603551d11"),  # subjectAltName
    bytes.fromhex("a3023000"),
    bytes.fromhex("86"),
    bytes.fromhex("3080"),
)


def feed_text(parse: Callable[[str], object]) -> Callable[[bytes], object]:
    """Wrap a parser of strings so that it accepts bytes."""
    return lambda data: parse(data.decode("utf-8", "replace"))


def _fuzz_bundle(data: bytes) -> None:
    """Fuzz the parsing and verification of a trust bundle, the cluster's CA certificates.

    If `data` is JSON, it is used as the whole bundle. Otherwise it is used as one certificate.
    """
    try:
        content = msgspec.json.decode(data)
    except UNDECODABLE:
        content = {"roots": [base64.b64encode(AUTHORITY.root_der).decode()]}
        content |= {"control": [base64.b64encode(data).decode()], "workload": []}
    TrustBundle.from_dict(content).verify(AUTHORITY.bundle().root_digest())


def _fuzz_received(data: bytes) -> None:
    check_received((data,), NODE.key_pem, AUTHORITY.control_der)


def _fuzz_own_leaf(data: bytes) -> None:
    check_leaf((data,), KEY, AUTHORITY.bundle())


def _fuzz_return(data: bytes) -> None:
    """Fuzz the signature check for a node that returns after its certificate has expired.

    `data` is used as the signature on the node's request for a new certificate.
    """
    csr.verify_return_request(KEY.public_key(), REQUEST, data)


def _fuzz_old_leaf(data: bytes) -> None:
    leaf = OldLeaf.parse(data)
    leaf.signed_by(AUTHORITY.control_der)
    _ = leaf.serial, leaf.key_digest, leaf.expired_at


NODE_KEYS: Final = NodeKeys.generate("node")
_OFFERED: Final = NODE_KEYS.public_keys()
_SEALED: Final = Recipient.choose(_OFFERED, "node", "session").seal(
    [(wire.VersionKey("s", 1), SecretBytes(CANARY))], ENTROPY
)


def _fuzz_envelope(data: bytes) -> None:
    """Decode `data` as a manager's `Values` message, and decrypt the values as an agent would."""
    message = wire.decode_from_manager(data)
    if isinstance(message, wire.Values):
        with NODE_KEYS.opening() as open_value:
            for value in staged(message, EnvelopeSuite.HYBRID.value, "session").values():
                open_value(value)


def _fuzz_offered_keys(data: bytes) -> None:
    """Fuzz a manager's use of the public keys that a node offers in its `Hello` message.

    `data` is decoded as that message, and a value is encrypted for the node.
    """
    message = wire.decode_from_agent(data)
    if isinstance(message, wire.Hello):
        recipient = Recipient.choose(message.envelope_keys, "node", "session")
        recipient.seal([(wire.VersionKey("s", 1), SecretBytes(b"value"))], ENTROPY)


_PAIR: Final = hpke_keypair()
_MESSAGE: Final = hpke_seal(_PAIR.public_key, "purpose", b"context", SecretBytes(CANARY))


def _fuzz_hpke(data: bytes) -> None:
    hpke_open(_PAIR.private_key, "purpose", b"context", data)


def _fuzz_local_http(data: bytes) -> None:
    async def read() -> None:
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        await read_request(reader, server_side())

    asyncio.run(read())


def _fuzz_local_connection(data: bytes) -> None:
    """Parse `data` as a series of requests on the agent's local socket.

    The agent parses simple GET requests with httptools, and other requests with h11. If httptools
    accepts a request, this function asserts that h11 reads it the same way.
    """
    reader = requests.RequestReader(allows_http=True)
    while data:
        if plain := requests._PlainGet().parse(data):
            assert plain == requests._AnyRequest().feed(data)
        request = reader.feed(data)
        reader.take_expectation()
        request = request or reader.feed(b"")
        data = request.rest if isinstance(request, requests.HttpRequest) else b""


def _fuzz_vault_path(data: bytes) -> None:
    held = InMemoryLocalApi({"red": {"db": b"value"}})
    status, _ = kv.handle_request(held, "red", "GET", data.decode("ascii", "replace"), ())
    assert status in {200, 400, 404}


def _fuzz_vault_value(data: bytes) -> None:
    assert isinstance(json.loads(kv._as_object(SecretBytes(data))), dict)


def _fuzz_manager_response(data: bytes) -> None:
    """Parse `data` as a manager's response, with the HTTP client of the CLI and the agent."""
    ours, theirs = socket.socketpair()
    with ours, theirs:

        def respond() -> None:
            with contextlib.suppress(OSError):
                theirs.sendall(data)
                theirs.shutdown(socket.SHUT_WR)

        sender = threading.Thread(target=respond)
        sender.start()
        try:
            exchange = https_client._Exchange(ours, Deadline(10, None), safe=True)
            exchange.send("GET", "/v1/ca", [("host", "x")], None)
            status, headers = exchange.read_head()
            responses.parse(https_client.LineStream(status, headers, exchange.chunks()).read())
        finally:
            ours.close()
            sender.join()


HELLO: Final = wire.Hello((1,), "0", "c4n4ry77", "kernel", "secure", (), None, _OFFERED)
FROM_AGENT: Final = tuple(encode_example(kind) for kind in get_args(wire.FromAgent))
FROM_MANAGER: Final = tuple(encode_example(kind) for kind in get_args(wire.FromManager))
_TOKEN: Final = JoinToken.new("ab" * 32, ENTROPY).format().encode()
_JSON: Final = b'{"v":1,"op":"get","name":"c4n4ry77"}\n'
_HTTP: Final = (
    b'HTTP/1.1 200 OK\r\ncontent-length: 17\r\nx: c4n4ry77\r\n\r\n{"a": "c4n4ry77"}',
    b'HTTP/1.1 404 no\r\ntransfer-encoding: chunked\r\n\r\n5\r\n{"a":\r\n3\r\n 1}\r\n0\r\n\r\n',
    b"HTTP/1.1 100 c4n4ry77\r\n\r\nHTTP/1.1 200 OK\r\n\r\n{}",
)
_BUNDLE: Final = msgspec.json.encode(AUTHORITY.bundle())
_LEAVES: Final = (
    NODE.der,
    AUTHORITY.forge([f"spiffe://lab.test/node/{CANARY.decode()}"]).der,
    AUTHORITY.forge(["spiffe://lab.test/node/one", "https://c4n4ry77"]).der,
    AUTHORITY.forge([]).der,
    AUTHORITY.root_der,
    AUTHORITY.issue(Kind.SERVICE, "web", ttl=timedelta(minutes=1)).der,
)
_SIGNER: Final = generate_signer()
_ID_TOKEN: Final = sign_id_token(_SIGNER, build_claims("c4n4ry77", "a" * 64, 1.8e9)).encode()
_USERINFO: Final = b'{"sub":"s","email":"c4n4ry77@x","email_verified":true,"a":{"b":["g"]}}'
_KEYS: Final = msgspec.json.encode([_SIGNER.as_dict(private=False), {"kty": CANARY.decode()}])


def _fuzz_id_token(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    read_id_token(text, KeySet([_SIGNER]), build_sign_on_record(), "a" * 64, 1.8e9)


def _fuzz_userinfo(data: bytes) -> None:
    token = claims.with_userinfo(
        claims.IdToken({"sub": "s"}, "", 0.0), provider._read(data, dict[str, object])
    )
    claims.read_person(token, build_sign_on_record(groups_claim="a.b"))


def _fuzz_provider_keys(data: bytes) -> None:
    read_keys(provider._read(data, list[dict[str, object]]))


def _fuzz_browser_redirect(data: bytes) -> None:
    if flows.parse_redirect(data.decode("latin-1"), "s") is None:
        raise InvalidRequest


_SIGNATURE: Final = csr.sign_return_request(KEY, REQUEST)
_PUBLIC: Final = KEY.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

TARGETS: Final = (
    Target("wire-from-agent", wire.decode_from_agent, FROM_AGENT),
    Target("wire-from-manager", wire.decode_from_manager, FROM_MANAGER),
    Target("envelope", _fuzz_envelope, (wire.encode(_SEALED),)),
    Target("envelope-keys", _fuzz_offered_keys, (wire.encode(HELLO),)),
    Target("hpke", _fuzz_hpke, (_MESSAGE,)),
    Target("join-token", feed_text(JoinToken.parse), (_TOKEN,), words=(b"SRTKN-1-", b"-")),
    Target("csr", csr.check_csr, (REQUEST, REQUEST + CANARY, _PUBLIC), words=DER_WORDS),
    Target("private-key", csr.key_from_pem, (NODE.key_pem,), words=(b"RSA ", b"ENCRYPTED ")),
    Target("return-signature", _fuzz_return, (_SIGNATURE,)),
    Target(
        "id-token", _fuzz_id_token, (_ID_TOKEN,), (ClusterError, UnknownKey), words=(b".", b"e30")
    ),
    Target("userinfo", _fuzz_userinfo, (_USERINFO,), words=(b'"oid"', b'"_claim_names"', b"null")),
    Target("provider-keys", _fuzz_provider_keys, (_KEYS,), words=(b'"kty"', b'"RSA"', b'"oct"')),
    Target(
        "provider-url",
        feed_text(provider.https_target),
        (b"https://c4n4ry77:1/?a", b"https://[::1]"),
    ),
    Target(
        "browser-answer",
        _fuzz_browser_redirect,
        (b"/signed-on?state=s&code=c4n4ry77", b"//[?state=s"),
    ),
    Target(
        "proxy-url",
        feed_text(lambda url: proxy._read_proxy(url, 1.0)),
        (b"http://ada:c4n4ry77@proxy:3128", b"[::1]:1"),
    ),
    Target(
        "login-address", feed_text(LoginAddress.parse), (b"c4n4ry77:1@sha256:%s" % (b"a" * 64),)
    ),
    Target("old-leaf", _fuzz_old_leaf, _LEAVES, words=DER_WORDS),
    Target("received-leaf", _fuzz_received, _LEAVES, words=DER_WORDS),
    Target("own-leaf", _fuzz_own_leaf, _LEAVES, words=DER_WORDS),
    Target("caller", caller_from_der, _LEAVES, words=DER_WORDS),
    Target(
        "trust-bundle", _fuzz_bundle, (_BUNDLE, *_LEAVES, *AUTHORITY.control_der), words=DER_WORDS
    ),
    Target("spiffe-id", feed_text(SpiffeId.parse), (b"spiffe://lab.test/node/c4n4ry77",)),
    Target("revision", feed_text(ids.Revision.parse), (b"17.abcdefg.4", b"1.c4n4ry77.1")),
    Target("name", feed_text(ids.check_name), (b"db-c4n4ry77",)),
    Target("service-name", feed_text(ids.check_service_name), (b"web-c4n4ry77",)),
    Target("target-name", feed_text(ids.check_target), (b"c4n4ry77.pem",)),
    Target(
        "loopback-url",
        feed_text(parse_loopback_url),
        (b"http://localhost:80/c4n4ry77", b"http://[::1]/?c4n4ry77"),
        words=(b"@", b"#", b"user@", b"%0d%0a"),
    ),
    Target("local-request", requests.decode_line, (_JSON,)),
    Target(
        "local-connection",
        _fuzz_local_connection,
        (
            b"GET /v1/secret/c4n4ry77 HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n" * 2,
            b"PUT /v1/auth/a/login HTTP/1.1\r\nHost: x\r\nContent-Length: 8\r\n\r\nc4n4ry77",
            b"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 8\r\n\r\n",
            b"LIST /v1/secret HTTP/1.1\nHost: x\n\nGET / HTTP/1.0\r\n\r\n",
        ),
        words=(
            *(b"\r\n", b"\n", b" ", b"\t", b"HTTP/1.0", b"Content-Length: 0\r\n"),
            *(b"Transfer-Encoding: chunked\r\n", b"Connection: close\r\n", b"Upgrade: h2c\r\n"),
        ),
    ),
    Target("plugin-request", plugin_server._decode_request, (b'{"Name":"c4n4ry77","Opts":{}}',)),
    Target(
        "local-http",
        _fuzz_local_http,
        (
            b"POST /VolumeDriver.Get HTTP/1.1\r\nHost: \r\nContent-Length: 8\r\n\r\nc4n4ry77",
            b"GET / HTTP/1.1\r\nHost: c4n4ry77\r\n\r\n",
        ),
        declared=(h11.ProtocolError,),
        words=(b"\r\n", b"Transfer-Encoding: chunked"),
        may_echo=True,  # nothing of the error is logged or sent back
    ),
    Target(
        "docker-service-spec",
        lambda sent: changed_spec(PRESENT, decode_body(sent, DockerServiceUpdate), lambda *_: None),
        (
            json.dumps(build_docker_spec()).encode(),
            b'{"TaskTemplate": {"ContainerSpec": {"Env": ["A=c4n4ry77"]}}}',
        ),
    ),
    Target(
        "docker-filters",
        feed_text(lambda sent: Filters(sent, ("name", "label"))),
        (b'{"name": ["c4n4ry77"], "label": {"a": true}}',),
        may_echo=True,  # an unknown filter's name goes back to the operator who typed it
    ),
    Target(
        "mariadb-privileges",
        feed_text(lambda sent: format_rules(parse_privileges(sent).rules)),
        (
            b'{"plugin":"ed25519","authentication_string":"c4n4ry77","auth_or":[{},{"plugin":"a"}]}',
            b'{"plugin":1}',
            b'{"plugin":"a","authentication_string":[]}',
        ),
        words=(b'"plugin":1', b'"authentication_string":[]', b'"account_locked":true'),
    ),
    Target(
        "mariadb-definition",
        feed_text(lambda sent: format_rules(parse_definition(sent).rules)),
        (b"CREATE USER `a`@`%` IDENTIFIED VIA ed25519 USING 'c4n4ry77' OR unix_socket",),
        words=(b"BY PASSWORD '*A'", b" OR ", b"''"),
    ),
    Target(
        "vault-path",
        _fuzz_vault_path,
        (
            b"/v1/secret/data/c4n4ry77?version=1",
            b"//[?list=true",
            b"/v1/secret/metadata?list=true&after=c4n4ry77&limit=1",
        ),
    ),
    Target("vault-value", _fuzz_vault_value, (b'{"a": {"b": "c4n4ry77"}}', b"c4n4ry77", b"\xff")),
    Target(
        "local-answer",
        call._parse_header,
        (b'{"v":1,"ok":true,"size":5}\n', b'{"v":1,"ok":false,"code":"x","message":"y"}\n'),
        declared=(ValueError, call.Refused),
        may_echo=True,  # the agent is who the application trusts
    ),
    Target(
        "manager-answer",
        _fuzz_manager_response,
        _HTTP,
        words=(b"\r\n", b"chunked", b"HTTP/1.1 200 OK\r\n"),
    ),
)
