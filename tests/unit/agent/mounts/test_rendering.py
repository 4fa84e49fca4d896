"""Files rendered from templates are updated and wiped together with the secrets they contain."""

import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.agent.mounts.rendering import MAX_RENDERED_BYTES
from strongroom.agent.programs.log_keeper import REDACTED, Redactor, redacted
from strongroom.agent.session.effects import WipeLapsed
from strongroom.agent.session.lease import Grant, Lease
from strongroom.agent.session.session import Session
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, Recipient, staged
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import (
    CERTIFICATE_TARGETS,
    FileSpec,
    Inserted,
    RevisionPair,
    VersionKey,
)
from tests.harness.fakes.session_driver import FACTS
from tests.harness.host.mounts import unmount_afterwards
from tests.unit.agent.mounts.rendering_node import (
    KEYS,
    Node,
    build_db_file,
    build_red_service,
    build_template,
)

pytestmark = pytest.mark.needs_root

TEXT = b'{"url": {{ secret "db" | json }}, "key": {{ secret "api" | json }}}'
API = FileSpec("api", "s2", "api", 1, None, None, 0o440, wipe_on_lease_loss=False)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with unmount_afterwards(tmp_path / "run"):
        made = Node(tmp_path / "run")
        first = build_red_service(build_db_file(1), API, build_template(build_db_file(1), API))
        assert made.apply(first, s11=b'o"ne', s21=b"key", c11=TEXT) == ""
        yield made


def test_agent_rerenders_a_template_from_a_local_copy_when_a_secret_is_rotated(
    node: Node,
):
    """The agent keeps a template's source text in the service's mount, so it can render the
    template again even after a restart.
    """
    assert node.read() == rb'{"url": "o\"ne", "key": "key"}'
    assert (
        node.apply(
            build_red_service(build_db_file(2), API, build_template(build_db_file(2), API)),
            s12=b"two",
        )
        == ""
    )
    assert node.read() == b'{"url": "two", "key": "key"}'
    node.restart()
    third = build_red_service(build_db_file(3), API, build_template(build_db_file(3), API))
    assert node.apply(third, s13=b'{{ secret "api" }}') == ""
    assert node.read() == b'{"url": "{{ secret \\"api\\" }}", "key": "key"}'
    assert node.table.mounted == {"id-red": third}


def test_rendered_template_is_protected_like_a_secret_file(node: Node) -> None:
    found = (node.config.mount_root / "red" / "app.json").stat()
    assert found.st_uid == 61_001
    assert found.st_gid == 61_001
    assert stat.S_IMODE(found.st_mode) == 0o400
    manifest = node.config.mount_root / "red" / "..data" / "..manifest"
    assert TEXT in manifest.read_bytes()
    assert b'o"ne' not in manifest.read_bytes()
    assert manifest.stat().st_uid == 0
    assert stat.S_IMODE(manifest.stat().st_mode) == 0o440
    patterns = Redactor(node.config.mount_root / "red").patterns()
    assert redacted(node.read(), patterns) == REDACTED, "service logs redact it"
    with (node.config.mount_root / "red" / "app.json").open("rb", buffering=0) as reader:
        node.table.wipe_all()
        assert not any(reader.read())


def test_certificate_renewal_keeps_rendered_file(node: Node) -> None:
    files = {target: SecretBytes(b"first") for target in CERTIFICATE_TARGETS}
    node.table.stage_certificate("id-red", files)
    certified = build_red_service(
        build_db_file(1), API, build_template(build_db_file(1), API), certificate=True
    )
    assert node.apply(certified) == ""
    renewed = {target: SecretBytes(b"second") for target in CERTIFICATE_TARGETS}
    node.table.stage_certificate("id-red", renewed)
    assert node.table.renew_certificate("id-red") is not None
    assert node.read("tls.key") == b"second"
    assert node.read() == rb'{"url": "o\"ne", "key": "key"}'
    assert (
        node.apply(
            build_red_service(build_db_file(2), API, build_template(build_db_file(2), API)),
            s12=b"two",
        )
        == ""
    )
    assert node.read() == b'{"url": "two", "key": "key"}'


def test_placeholders_in_a_config_are_not_expanded_when_a_template_includes_the_config(node: Node):
    """A template can include a config with `{{ config "NAME" }}`. Any placeholders in the included
    text are copied literally, even if that config is itself a template.
    """

    def files(version: int) -> tuple[FileSpec, ...]:
        secret = build_db_file(version)
        base = replace(build_db_file(1), secret_id="c2", config=True, target="base")
        inner = build_template(secret, target="inner", name="inner", secret_id="c4")
        return secret, base, inner, build_template(secret, base, inner, secret_id="c3")

    text = b'{{ config "db" | json }} {{ secret "db" | url }} {{ config "inner" }}'
    nested = b'{{ secret "db" }}'
    assert node.apply(build_red_service(*files(1)), c21=nested, c31=text, c41=nested) == ""
    assert node.read() == rb'"{{ secret \"db\" }}" o%22ne {{ secret "db" }}'
    assert node.read("inner") == b'o"ne'
    node.restart()
    assert node.apply(build_red_service(*files(2)), s12=b"two") == ""
    assert node.read() == rb'"{{ secret \"db\" }}" two {{ secret "db" }}'
    missing = build_red_service(build_db_file(2), build_template(build_db_file(2), secret_id="c3"))
    assert "inserts config db, which the service does not have; run" in node.apply(missing)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (b"\xff", "cannot render app.json: secret db is not UTF-8 text, which JSON needs"),
        (bytes(MAX_RENDERED_BYTES // 6 + 1), "it has more than 1048576 bytes with what it inserts"),
    ],
)
def test_render_failure_changes_no_file(node: Node, value: bytes, reason: str) -> None:
    assert reason in node.apply(
        build_red_service(build_db_file(2), API, build_template(build_db_file(2), API)), s12=value
    )
    assert node.read("pw") == b'o"ne'
    assert node.read() == rb'{"url": "o\"ne", "key": "key"}'


def test_template_with_unknown_function_is_refused(node: Node) -> None:
    second = build_template(build_db_file(1), API, version=2)
    wrong = node.apply(build_red_service(build_db_file(1), API, second), c12=b'{{ env "HOME" }}')
    assert wrong.startswith("cannot render app.json: line 1: a template takes")
    assert node.read() == rb'{"url": "o\"ne", "key": "key"}'


@pytest.mark.threat("T-81")
def test_template_can_insert_only_secrets_of_its_own_service(node: Node) -> None:
    """A node holds the secrets of several services. The agent must not render one service's secret
    into another service's template, even if the manager's message tells it to.
    """
    blue = replace(
        build_red_service(FileSpec("b", "s3", "b", 1, None, None, 0o440, False)),
        service_id="id-blue",
        name="blue",
        uid=61_002,
        gid=61_002,
    )
    sent = [(VersionKey("s3", 1), SecretBytes(b"blue's"))]
    recipient = Recipient.choose(KEYS.public_keys(), "node1", "s")
    sealed = staged(recipient.seal(sent, Entropy()), EnvelopeSuite.X25519, "s")
    reads_blue = build_template(
        build_db_file(1), version=2, template=(Inserted("b", "s3", 1, False, None),)
    )
    text = staged(
        recipient.seal([(VersionKey("c1", 2), SecretBytes(b'{{ secret "b" }}'))], Entropy()),
        EnvelopeSuite.X25519,
        "s",
    )
    outcome = node.table.apply(
        [blue, build_red_service(build_db_file(1), API, reads_blue)], {**sealed, **text}, KEYS
    )
    errors = {result.service_id: result.error for result in outcome.results}
    assert errors["id-blue"] == ""
    assert "inserts secret b, which the service does not have" in errors["id-red"]
    assert b"blue" not in node.read()


def test_rendered_file_expires_with_shortest_lease_of_its_secrets(node: Node) -> None:
    lease = Lease(Grant(0.0, 60.0))
    short, kept = replace(build_db_file(1), wipe_on_lease_loss=True, lease_s=30.0), API
    by_node = replace(build_db_file(1), wipe_on_lease_loss=True)
    for secrets, ends_s in (((kept, short), 30.0), ((by_node, kept), 60.0)):
        file = build_template(*secrets)
        assert lease.covers(file, ends_s - 0.001)
        assert not lease.covers(file, ends_s)
    assert lease.covers(build_template(kept), 1e9)
    assert not lease.covers(build_template(kept, wipe_on_lease_loss=True), 60.0)


def test_lease_expiry_wipes_rendered_file_together_with_its_secret(node: Node) -> None:
    secret = replace(build_db_file(1), wipe_on_lease_loss=True, lease_s=30.0)
    held = build_red_service(secret, API, build_template(secret, API))
    session = Session(FACTS, RevisionPair(1, "first", 1), (held,), Grant(0.0, 60.0), lambda: 0.5)
    assert session.on_tick(29.9) == []
    (wipe,) = session.on_tick(30.0)
    assert wipe == WipeLapsed((replace(held, files=(API,)),))
    assert node.apply(held) == ""
    node.table.wipe_lapsed(lambda file: session.may_serve(file, 30.0))
    directory = node.config.mount_root / "red"
    assert {entry.name for entry in directory.iterdir() if entry.name[0] != "."} == {"api"}


def test_rendered_template_survives_the_lease_expiry_of_an_unrelated_secret(node: Node) -> None:
    leased = replace(build_db_file(1), wipe_on_lease_loss=True)
    both = build_red_service(
        leased,
        API,
        build_template(API, target="b.txt", secret_id="c2"),
        build_template(leased, API),
    )
    assert node.apply(both, c21=b'key={{ secret "api" }}') == ""
    node.table.wipe_lapsed(lambda file: file in both.files[1:3])
    assert node.read("b.txt") == b"key=key"
    directory = node.config.mount_root / "red"
    assert {entry.name for entry in directory.iterdir() if entry.name[0] != "."} == {"api", "b.txt"}


def test_lease_expiry_erases_only_the_expired_file_even_if_the_mount_is_nearly_full(node: Node):
    large = [replace(API, target=f"large{n}", name=f"large{n}", secret_id=f"l{n}") for n in "12345"]
    values = {f"{file.secret_id}1": file.name.encode() * 70_000 for file in large}
    lapsing = replace(build_db_file(1), wipe_on_lease_loss=True, lease_s=30.0)
    whole, kept = build_red_service(lapsing, *large), build_red_service(*large)
    assert node.apply(whole, **values) == ""
    with (node.config.mount_root / "red" / "pw").open("rb", buffering=0) as reader:
        node.table.wipe_lapsed(lambda file: file in large)
        assert not any(reader.read())
    node.restart()
    assert node.table.mounted == {"id-red": kept}
    assert not (node.config.mount_root / "red" / "pw").exists()
    assert node.apply(whole, s11=b"one") == ""
    assert node.read("pw") == b"one"
    assert {f"{file.secret_id}1": node.read(file.target) for file in large} == values


def test_rotated_json_secret_is_delivered_only_if_it_has_the_field_that_a_template_needs(
    node: Node,
):
    def rotate(version: int, value: bytes, **texts: bytes) -> str:
        service = build_red_service(
            build_db_file(version), build_template(build_db_file(version), version=2)
        )
        return node.apply(service, **{f"s1{version}": value}, **texts)

    assert rotate(2, b'{"a": "dHdv"}', c12=b'{{ secret "db" | field "a" | base64-decode }}') == ""
    assert rotate(3, b"{}") == 'cannot render app.json: secret db has no value for `field "a"`'
    assert node.read("pw") == b'{"a": "dHdv"}'
    assert node.read() == b"two"
    assert rotate(4, b'{"a": ""}') == ""
    assert node.read() == b""
    node.restart()
    assert rotate(5, b'{"a": "/w=="}') == ""
    assert node.read() == b"\xff"


def test_template_with_nul_bytes_that_an_earlier_release_stored_is_still_rendered(node: Node):
    secret = build_db_file(1)
    service = build_red_service(secret, build_template(secret, secret_id="c3"))
    assert node.apply(service, c31=b'\0{{ secret "db" }}\0') == ""
    assert node.read() == b'\0o"ne\0'
