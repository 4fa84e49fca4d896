"""Fuzz targets for requests, responses, progress lines and small private state files."""

import asyncio
import contextlib
import tempfile
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final

import h11
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.features.metrics.listener import MetricsListener
from strongroom.agent.features.service_logs import logs
from strongroom.agent.features.spiffe.server import load_svid
from strongroom.agent.membership import joining as node_joining
from strongroom.agent.mounts.rendering import rendered
from strongroom.agent.programs import log_keeper
from strongroom.agent.programs.monitoring import health_checks
from strongroom.agent.session.lapsed import LapsedList
from strongroom.agent.session.lease import LeaseFile
from strongroom.cluster.api.bodies import decode_body, validated_type
from strongroom.cluster.api.openapi import declared_operations
from strongroom.cluster.client.terminal_table import describe
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.engine.etcd_peer import parse_view
from strongroom.cluster.features.audit_reports import routes as routes_audit
from strongroom.cluster.manager.storage import migration
from strongroom.cluster.pki import audit_statement
from strongroom.cluster.pki.audit_statement import AuditStatement, StatedHead
from strongroom.cluster.protocol import responses, templates
from strongroom.cluster.protocol.addresses import parse_loopback_url
from strongroom.cluster.protocol.api.checked import checked_response
from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.api.enrolment import NodeEnrolment
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import Response
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import CERTIFICATE_TARGETS
from tests.harness.components.authority import TRUST_DOMAIN
from tests.search.fuzz.messages import build_example
from tests.search.fuzz.networked import AUTHORITY, NODE, feed_text
from tests.search.fuzz.stored import feed_file
from tests.search.fuzz.target import CANARY, Target

LOOP: Final = asyncio.new_event_loop()
"""An event loop for StreamReader; it never runs, because all input is fed in advance."""
LOOP.close()


def run_without_loop(work: Coroutine[Any, Any, object]) -> object:
    """Run a coroutine that never suspends, and return its result."""
    try:
        work.send(None)
    except StopIteration as done:
        return done.value
    work.close()
    raise AssertionError("it waits for more than it was given")


# --- bodies of requests --------------------------------------------------------------------------


SHAPES: Final = tuple(
    dict.fromkeys(
        declared.body
        for declared in declared_operations()
        if Body in getattr(declared.body, "__mro__", ())
    )
)


def _fuzz_bodies(data: bytes) -> None:
    """Decode the data as every type of request body; only ClusterError may be raised."""
    refused = []
    for shape in SHAPES:
        try:
            decode_body(data, shape)
        except ClusterError as error:
            refused.append(error)
    if len(refused) == len(SHAPES):
        raise refused[0]


# --- responses -----------------------------------------------------------------------------------


def _build_reader(data: bytes) -> asyncio.StreamReader:
    reader = asyncio.StreamReader(loop=LOOP)
    reader.feed_data(data)
    reader.feed_eof()
    return reader


def _render(filters: bytes, value: bytes) -> None:
    rendered(SecretBytes(b'{{ secret "pw" | %b }}' % filters), {"pw": SecretBytes(value)})


def _fuzz_join_response(data: bytes) -> None:
    """Parse `data` as a manager's response to a node's join request."""
    with contextlib.suppress(ClusterError):
        responses.checked(Response(500, {}, data))
    node_joining.read_reply(checked_response(responses.parse(data), NodeEnrolment))


def _fuzz_failure(data: bytes) -> None:
    responses.error_of(500, data)


def _fuzz_loopback_response(data: bytes) -> None:
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=health_checks.HEAD_LIMIT)
    http.send(h11.Request(method="GET", target="/", headers=[("host", "x")]))
    run_without_loop(health_checks._read_status(_build_reader(data), http))


METRICS: Final = MetricsListener(
    parse_loopback_url("http://127.0.0.1:1/"), read=lambda: b"", content_type="text/plain"
)


def _fuzz_metrics_request(data: bytes) -> None:
    run_without_loop(METRICS._build_response(_build_reader(data), h11.Connection(h11.SERVER)))


# --- files ---------------------------------------------------------------------------------------


def _fuzz_lease(path: Path) -> None:
    LeaseFile(path, CANARY.decode()).load()


def _fuzz_lapsed(path: Path) -> None:
    LapsedList(path).load()


def _fuzz_svid(data: bytes) -> None:
    """Fuzz `load_svid`, which reads a service's SPIFFE identity (SVID) from three files.

    `data` is split at NUL bytes to get the files: certificate, key and CA certificates.
    """
    parts = data.split(b"\0", len(CERTIFICATE_TARGETS) - 1)
    with tempfile.TemporaryDirectory(prefix="sr-fuzz-") as place:
        generation = Path(place) / "..one"
        generation.mkdir()
        (Path(place) / "..data").symlink_to(generation.name)
        for number, target in enumerate(CERTIFICATE_TARGETS):
            (generation / target).write_bytes(parts[number] if number < len(parts) else b"")
        load_svid(Path(place))


def _fuzz_signed_checkpoint(data: bytes) -> None:
    audit_statement.verify_statement(data, AUTHORITY.control_der, TRUST_DOMAIN)


def _fuzz_checkpoint_payload(data: bytes) -> None:
    """Parse `data` as the payload of an audit checkpoint, skipping the signature check."""
    audit_statement._statement(data)


_LEASE: Final = b'{"boot_id":"c4n4ry77","sent_s":1.5,"lease_s":60.0}'
_LAPSED: Final = b'{"id":[["db","id","c4n4ry77",2,null,null,256,true,0.0]]}'
_PROBLEM: Final = b'{"code":"not_found","message":"c4n4ry77"}'
_REPLY: Final = msgspec.json.encode(
    {
        "node_id": CANARY.decode(), "trust_domain": "t", "certificate_chain": [NODE.der],
        "bundle": msgspec.to_builtins(AUTHORITY.bundle()),
        "managers": ["m:1"], "join_addresses": ["m:2"],
    }
)  # fmt: skip
_LINE: Final = b'{"error":{"code":"conflict","message":"c4n4ry77"}}'
_TOMBSTONE: Final = msgspec.json.encode(
    migration.Tombstone("17", f"1.{CANARY.decode()}", 3, "ab" * 32, 1.5)
)
_LOG_LINES: Final = b'[{"at_s":1.5,"time_s":2.5,"stream":"out","text":"c4n4ry77"}]'
_MEMBERS: Final = (
    b'[{"name":"m1","peerURLs":["https://c4n4ry77:1"],"isLearner":false}, '
    b'{"peerURLs":["https://m2:1"],"isLearner":true}]'
)
_OK: Final = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nx: c4n4ry77\r\n\r\n"
_GET: Final = b"GET /metrics HTTP/1.1\r\nhost: c4n4ry77\r\n\r\n"
_STATED: Final = AuditStatement(
    cluster_id=CANARY.decode(), trust_domain=TRUST_DOMAIN, manager_id="m1",
    at=AUTHORITY.clock.now_s(), incarnation_counter=1, incarnation_unique="a",
    revision=7, checkpoint=0, chains=(StatedHead(f"audit/m1/{CANARY.decode()}/0", 3, "ab" * 32),),
)  # fmt: skip
_SIGNER: Final = AUTHORITY.issue(Kind.MANAGER, "m1")
_SIGNED: Final = audit_statement.sign(
    _STATED, _SIGNER.key_pem, _SIGNER.chain_pem, AUTHORITY.root_der
)
_TEMPLATE: Final = (
    b'# %b\nA={{ secret "%b" | shell }}\nb: {{ secret "b" | yaml }}\n'
    b'[\'{{ "{{" }}\', {{secret "c"|field "d"|base64|json}}]' % (CANARY, CANARY)
)
_JSON_WORDS: Final = (b"\xff", b"[" * 3000, b"9" * 5000, b"1e999", b"null", b"[]", b"{}")
_ROOT: Final = x509.load_der_x509_certificate(AUTHORITY.root_der).public_bytes(Encoding.PEM)
_MOUNT: Final = b"\0".join((NODE.chain_pem, NODE.key_pem, _ROOT))

TARGETS: Final = (
    Target(
        "bodies", _fuzz_bodies,
        tuple(msgspec.json.encode(build_example(validated_type(shape))) for shape in SHAPES),
        words=_JSON_WORDS,
    ),
    Target("template", templates.parse, (_TEMPLATE,), words=(b"{{", b"}}", b"'", b'"', b"\0")),
    Target(
        "template-field", partial(_render, b'field "a" | field "b" | json'),
        (b'{"%b": [1.5, null], "a": {"b": "\\u00e4%b"}}' % (CANARY, CANARY),),
        words=(*_JSON_WORDS, b"\\ud800"),
    ),
    Target(
        "template-base64", partial(_render, b"base64-decode | base64"), (CANARY + b"\n-_8=",),
        words=(b"=", b"\r\n"),
    ),
    Target(
        "audit-moment", feed_text(routes_audit._parse_time), (b"2026-01-31T12:00:00+23:59", CANARY)
    ),
    Target(
        "expiry-moment", feed_text(versions._parse_time), (b"0001-01-01", b"9999-12-31", CANARY)
    ),
    Target(
        "terminal-field", feed_text(partial(describe, "ERROR")),
        (b"2026-01-31T12:00:00.000Z", b"2026-13-31T12:00:00Z", b"spiffe://x/node/y"), declared=(),
    ),
    Target("join-answer", _fuzz_join_response, (_PROBLEM, _REPLY)),
    Target("failure", _fuzz_failure, (_PROBLEM, b"[" * 3000)),
    # An error line contains the manager's message, which the client is meant to show.
    Target(
        "answer-line", lambda line: responses.parse_line(line, "answer"),
        (b'{"step":"x"}', b'{"type":"x"}', _LINE), may_echo=True, words=_JSON_WORDS,
    ),
    Target(
        "loopback-answer", _fuzz_loopback_response, (_OK, b"HTTP/1.1 100 c4n4ry77\r\n\r\n" + _OK)
    ),
    Target("metrics-request", _fuzz_metrics_request, (_GET, _GET + CANARY)),
    Target(
        "keeper-request", log_keeper._parse_request,
        (b'{"after":1,"last":true}\n', b'{"after":1e999}'),
        declared=(ValueError,), words=_JSON_WORDS,
    ),
    Target(
        "kept-lines", logs._decode_lines, (_LOG_LINES,), declared=UNDECODABLE,
        may_echo=True,  # the caller logs the error's class alone
    ),
    Target("lease", feed_file(_fuzz_lease), (_LEASE,)),
    Target("lapsed", feed_file(_fuzz_lapsed), (_LAPSED,)),
    Target("tombstone", feed_text(migration.parse_tombstone), (_TOMBSTONE,)),
    Target(
        "engine-members", parse_view, (_MEMBERS,), declared=(ValueError,), words=_JSON_WORDS,
    ),
    Target("svid", _fuzz_svid, (_MOUNT,)),
    Target("signed-checkpoint", _fuzz_signed_checkpoint, (_SIGNED,), words=_JSON_WORDS),
    Target("signed-checkpoint-payload", _fuzz_checkpoint_payload, (msgspec.json.encode(_STATED),),
           words=_JSON_WORDS),
)  # fmt: skip
