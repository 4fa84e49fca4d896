"""Configs are delivered like secrets, but can be read back, so the two must never be confused."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from itertools import repeat
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.control.operations.contents import MAX_VALUE_BYTES
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.secrets import Prune, Rollback
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    ConfigInUse,
    ConfigNotFound,
    InvalidName,
    InvalidReference,
    InvalidRequest,
    PayloadTooLarge,
    PermissionDenied,
    SecretNotFound,
)
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import ConfigRecord
from strongroom.cluster.store.view import Stored
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, build_service_draft
from tests.unit.control.operations.templates import create_template

CANARY = b"canary-5d1c0a"
CONTENT = b"\x00listen 8080;\n\xff"
PLAIN = ReferenceDraft(source="plain", config=True)


async def create_config(
    lab: ControlLab, name: str, content: bytes = CONTENT, **labels: str
) -> SecretId:
    response = await lab.configs.create(lab.context(), name, labels, SecretBytes(content))
    return SecretId(str(response.body["id"]))


def get_config(lab: ControlLab, name: str) -> Stored[ConfigRecord]:
    found = lab.view.config_by_name(name)
    assert found is not None
    return found


async def read_content(lab: ControlLab, name: str, principal: Principal = ADMIN) -> bytes:
    return b64decode(str((await lab.configs.read(principal, name))["data"]))


async def test_content_is_read_back_as_it_was_stored(lab: ControlLab) -> None:
    config_id = await create_config(lab, "plain", team="red")
    shown = await lab.configs.read(ADMIN, "plain")
    assert b64decode(str(shown.pop("data"))) == CONTENT
    assert shown == lab.configs.inspect(AUDITOR, "plain")
    assert shown["id"] == config_id
    assert shown["labels"] == {"team": "red"}
    assert shown["size"] == 15
    assert shown["index"] == get_config(lab, "plain").mod_revision
    assert shown["created_by"] == ADMIN.name
    assert shown["used_by"] == []
    assert [row["name"] for row in lab.configs.list(AUDITOR).entries] == ["plain"]


async def test_config_list_and_inspect_omit_the_configs_content(lab: ControlLab) -> None:
    await create_config(lab, "plain", CANARY)
    shown = (lab.configs.list(ADMIN).entries, lab.configs.inspect(ADMIN, "plain"))
    assert b"data" not in msgspec.json.encode(shown)


async def test_existing_config_cannot_be_overwritten(lab: ControlLab) -> None:
    await create_config(lab, "plain")
    for name in ("plain", "PLAIN"):
        with pytest.raises(AlreadyExists, match="config"):
            await create_config(lab, name, b"other")
    assert await read_content(lab, "plain") == CONTENT


async def test_configs_have_the_same_size_and_name_limits_as_secrets(lab: ControlLab) -> None:
    await create_config(lab, "large", bytes(MAX_VALUE_BYTES))
    with pytest.raises(PayloadTooLarge):
        await create_config(lab, "larger", bytes(MAX_VALUE_BYTES + 1))
    with pytest.raises(InvalidRequest, match="empty"):
        await create_config(lab, "empty", b"")
    with pytest.raises(InvalidName):
        await create_config(lab, "../etc")


async def test_changing_the_labels_of_a_config_keeps_its_content(lab: ControlLab):
    await create_config(lab, "plain", team="red")
    before = lab.configs.inspect(ADMIN, "plain")
    await lab.configs.set_labels(
        lab.context(), "plain", LabelChange(add={"tier": "web"}, remove=["team"])
    )
    after = lab.configs.inspect(ADMIN, "plain")
    assert after["labels"] == {"tier": "web"}
    assert int(str(after["index"])) > int(str(before["index"]))
    assert [row["name"] for row in lab.configs.list(ADMIN, labels=["tier=web"]).entries] == [
        "plain"
    ]
    assert lab.configs.list(ADMIN, labels=["team"]).entries == []
    assert await read_content(lab, "plain") == CONTENT


async def test_removed_config_leaves_nothing_and_frees_its_name(lab: ControlLab) -> None:
    config_id = await create_config(lab, "plain")
    await lab.configs.remove(lab.context(), "plain")
    assert lab.view.secret_values.version(config_id, VersionNumber(1)) is None
    with pytest.raises(ConfigNotFound, match="config ls"):
        await lab.configs.read(ADMIN, "plain")
    with pytest.raises(ConfigNotFound):
        await lab.configs.remove(lab.context(), "plain")
    assert await create_config(lab, "plain", b"new") != config_id
    assert await read_content(lab, "plain") == b"new"


@pytest.mark.threat("T-01")
async def test_config_content_name_and_labels_are_not_stored_in_plaintext(
    lab: ControlLab, tmp_path: Path
) -> None:
    await create_config(lab, "config-name-canary", CANARY, labels="label-canary")
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    stored_bytes = b"".join(path.read_bytes() for path in files)
    assert len(stored_bytes) > len(CANARY)
    for canary in (CANARY, b"config-name-canary", b"label-canary"):
        assert canary not in stored_bytes


@pytest.mark.threat("T-53")
async def test_config_operations_cannot_access_a_secret_by_name_or_id(lab: ControlLab) -> None:
    await lab.create_secret("db", CANARY)
    secret = lab.view.secret_by_name("db")
    assert secret is not None
    for name in ("db", "DB", secret.record.id):
        with pytest.raises(ConfigNotFound):
            await lab.configs.read(ADMIN, name)
        with pytest.raises(ConfigNotFound):
            lab.configs.inspect(ADMIN, name)
        with pytest.raises(ConfigNotFound):
            await lab.configs.remove(lab.context(), name)
        with pytest.raises(ConfigNotFound):
            await lab.configs.set_labels(lab.context(), name, LabelChange(add={"a": "b"}))
    assert lab.configs.list(ADMIN).entries == []
    await create_config(lab, "db", CONTENT)
    # If a config has the same name as the secret, the config is read.
    assert await read_content(lab, "db") == CONTENT
    await lab.configs.remove(lab.context(), "db")
    assert lab.store.open_value(SecretId(secret.record.id), VersionNumber(1)).reveal() == CANARY


@pytest.mark.threat("T-53")
async def test_secret_operations_cannot_access_a_config(lab: ControlLab) -> None:
    """Otherwise a rotation could put a secret value into a config, which can be read back."""
    await create_config(lab, "plain")
    attempts: list[Callable[[], Awaitable[object]]] = [
        lambda: lab.secrets.rotate(lab.context(), "plain", SecretBytes(b"x")),
        lambda: lab.secrets.set_labels(lab.context(), "plain", LabelChange(add={"a": "b"})),
        lambda: lab.secrets.remove(lab.context(), "plain"),
        lambda: lab.versions.rollback(lab.context(), "plain", Rollback()),
        lambda: lab.versions.prune(lab.context(), "plain", Prune(keep=0)),
        lambda: lab.exposure.where(ADMIN, "plain"),
    ]
    for attempt in attempts:
        with pytest.raises(SecretNotFound):
            await attempt()
    for read in (lab.secrets.inspect, lab.versions.list):
        with pytest.raises(SecretNotFound):
            read(ADMIN, "plain")
    assert lab.secrets.list(ADMIN).entries == []
    await lab.create_secret("plain", CANARY)
    await lab.secrets.remove(lab.context(), "plain")
    assert await read_content(lab, "plain") == CONTENT


@pytest.mark.threat("T-53")
async def test_service_cannot_attach_a_secret_as_a_config_or_a_config_as_a_secret(lab: ControlLab):
    await lab.create_secret("db", CANARY)
    await create_config(lab, "plain")
    for reference, missing in (
        (ReferenceDraft(source="db", config=True), "there is no config 'db'"),
        (ReferenceDraft(source="plain"), "there is no secret 'plain'"),
    ):
        with pytest.raises(InvalidReference, match=missing):
            await lab.create_service("web", references=(reference,))
    both = (ReferenceDraft(source="db"), PLAIN)
    service = await lab.create_service("web", references=both)
    assert [attached.config for attached in service.record.spec.references] == [False, True]
    assert service.record.spec.references[1].secret_id == get_config(lab, "plain").record.id


@pytest.mark.threat("T-53")
async def test_only_admins_and_deployers_with_matching_labels_read_a_config(lab: ControlLab):
    await create_config(lab, "mine", team="red")
    await create_config(lab, "theirs", team="blue")
    assert await read_content(lab, "mine", DEPLOYER) == CONTENT
    absent = set()
    for name in ("theirs", "none"):
        with pytest.raises(PermissionDenied) as refused:
            await lab.configs.read(DEPLOYER, name)
        absent.add(refused.value.message)
    assert len(absent) == 1
    with pytest.raises(PermissionDenied):
        await lab.configs.read(AUDITOR, "mine")
    assert [row["name"] for row in lab.configs.list(DEPLOYER).entries] == ["mine"]
    with pytest.raises(PermissionDenied):
        await lab.configs.set_labels(lab.context(DEPLOYER), "mine", LabelChange(remove=["team"]))
    theirs = (ReferenceDraft(source="theirs", config=True),)
    draft = build_service_draft("web", references=theirs, labels={"team": "red"})
    with pytest.raises(InvalidReference):
        await lab.services.create(lab.context(DEPLOYER), draft)


async def test_deployer_cannot_update_a_service_with_another_teams_config(lab: ControlLab):
    await create_config(lab, "plain", team="blue")
    labels = {"team": "red"}
    await lab.create_service("web", references=(PLAIN,), labels=labels)
    with pytest.raises(PermissionDenied, match="config"):
        await lab.services.update(
            lab.context(DEPLOYER), "web", build_service_draft("web", labels=labels)
        )


async def test_config_in_use_cannot_be_removed(lab: ControlLab) -> None:
    await create_config(lab, "plain")
    await lab.create_service("web", references=(PLAIN,))
    assert lab.configs.inspect(ADMIN, "plain")["used_by"] == ["web"]
    with pytest.raises(ConfigInUse, match="service 'web'"):
        await lab.configs.remove(lab.context(), "plain")
    await lab.services.update(lab.context(), "web", build_service_draft("web"))
    with pytest.raises(ConfigInUse, match="previous spec of service 'web'"):
        await lab.configs.remove(lab.context(), "plain")
    await lab.services.rollback(lab.context(), "web")
    await lab.services.remove(lab.context(), "web")
    await lab.configs.remove(lab.context(), "plain")


async def test_concurrent_config_removal_and_attachment_cannot_both_succeed(
    lab: ControlLab, second: ControlLab
) -> None:
    """One manager may remove a config while another creates a service that uses it, before either
    sees the other's write. If both succeeded, the service would refer to a config that does not
    exist.
    """
    for number in range(5):
        name = f"plain{number}"
        await create_config(lab, name)
        await second.view.wait_for(lab.view.revision, 30)
        references = (ReferenceDraft(source=name, config=True),)
        draft = build_service_draft(f"web{number}", references=references)
        results = await asyncio.gather(
            lab.configs.remove(lab.context(), name),
            second.services.create(second.context(), draft),
            return_exceptions=True,
        )
        assert sum(isinstance(result, Exception) for result in results) == 1


@pytest.mark.parametrize(
    ("reference", "wrong"),
    [
        (ReferenceDraft(source="plain", config=True, version=1), "one version"),
        (ReferenceDraft(source="plain", config=True, previous=True), "one version"),
        (ReferenceDraft(source="plain", config=True, target="db"), "share the target"),
        (ReferenceDraft(source="plain", config=True, target="tls.crt"), "certificate"),
        (
            ReferenceDraft(source="plain", config=True, target="/etc/nginx.conf"),
            "the target is not valid",
        ),
        (ReferenceDraft(source="plain", config=True, target="{{.Node.ID}}"), "not templates"),
        (ReferenceDraft(source="plain", config=True, mode="0666"), "mode"),
    ],
)
async def test_invalid_config_references_are_refused_with_the_reason(
    lab: ControlLab, reference: ReferenceDraft, wrong: str
) -> None:
    await lab.create_secret("db")
    await create_config(lab, "plain")
    with pytest.raises(InvalidReference, match=wrong):
        await lab.create_service(
            "web", references=(ReferenceDraft(source="db"), reference), certificate=True
        )
    assert lab.view.service_by_name("web") is None


async def test_service_inspect_distinguishes_config_and_secret_references(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await create_config(lab, "plain")
    await lab.create_service("web", references=(ReferenceDraft(source="db"), PLAIN))
    await lab.join("n1")
    await lab.run_rounds(lab.duty())
    spec = lab.services.inspect(ADMIN, "web")["spec"]
    assert isinstance(spec, dict)
    assert [(row["source"], row["config"]) for row in spec["references"]] == [
        ("db", False), ("plain", True),
    ]  # fmt: skip
    (task,) = lab.services.tasks(ADMIN, "web")
    shown = msgspec.convert(task["references"], list[dict[str, object]])
    assert [(row["config"], row["version_desired"]) for row in shown] == [(False, 1), (True, 1)]


async def test_config_events_do_not_include_the_content(lab: ControlLab) -> None:
    events = Events(lab.requests)
    since = str(lab.store.revision(lab.view.revision))
    await create_config(lab, "mine", CANARY, team="red")
    await create_config(lab, "theirs", CANARY, team="blue")
    await lab.configs.remove(lab.context(), "mine")
    wanted = EventFilter.of(["config"], [], [])
    for principal, names in ((ADMIN, "mine theirs mine"), (DEPLOYER, "mine mine")):
        stream = await events.open(repeat(principal).__next__, wanted, since=since)
        lines = [line async for line in stream if "type" in line]
        assert [line["name"] for line in lines] == names.split()
        assert lines[0]["action"] == "create"
        assert lines[-1]["action"] == "remove"
        assert CANARY not in msgspec.json.encode(lines)
        assert b64encode(CANARY) not in msgspec.json.encode(lines)


async def test_allowed_and_denied_config_reads_are_audited(lab: ControlLab) -> None:
    await create_config(lab, "plain", CANARY)
    await read_content(lab, "plain")
    await read_content(lab, "plain")
    with pytest.raises(PermissionDenied):
        await lab.configs.read(AUDITOR, "plain")
    await lab.refusals.flush(lab.store)
    page = await AuditQuery(lab.requests).read(ADMIN, AuditFilter(action="config.read"))
    found = msgspec.convert(page["entries"], list[dict[str, object]])
    assert [(row["caller"], row["resource"], row["allowed"]) for row in found] == [
        (ADMIN.name, "config/plain", True),
        (ADMIN.name, "config/plain", True),
        (AUDITOR.name, "config/plain", False),
    ]
    assert CANARY.decode() not in repr(page)


def build_reference(name: str, **fields: object) -> ReferenceDraft:
    return ReferenceDraft(source=name, **fields)


@pytest.mark.threat("T-81")
async def test_service_must_attach_every_secret_that_its_template_inserts(lab: ControlLab) -> None:
    """A template is a config with placeholders, which are filled from the service's own secrets by
    secret name or file name. If a placeholder matches none of them, the file could not be rendered,
    so creating or updating the service is refused.
    """
    await create_template(lab, b'{{ secret "pw" }} {{ secret "api" | json }} {{ secret "pw" }}')
    shown = lab.configs.inspect(ADMIN, "app.conf")
    assert shown["template"] is True
    assert shown["inserts"] == ["pw", "api"]
    await lab.create_secret("db")
    await lab.create_secret("api")
    conf = build_reference("app.conf", config=True)
    with pytest.raises(InvalidReference, match="add --secret pw --secret api"):
        await lab.create_service("web", references=(conf,))
    named = (build_reference("db", target="pw"), build_reference("api", target="key"), conf)
    await lab.create_service("web", references=named)
    with pytest.raises(InvalidReference, match=r"'app\.conf' inserts .* add --secret pw \("):
        await lab.services.update(
            lab.context(), "web", build_service_draft("web", references=named[1:])
        )


async def test_template_cannot_insert_the_tls_certificate_files_of_its_service(lab: ControlLab):
    """If a template refers to an unknown secret, the error normally advises attaching that secret.
    For `tls.key` in a service with a certificate, this advice would fail, because the file name is
    taken. The error points to the key file's path instead.
    """
    await create_template(lab, b'{{ secret "tls.key" }}')
    references = (build_reference("app.conf", config=True),)
    with pytest.raises(InvalidReference, match=r"the path /run/secrets/tls\.key"):
        await lab.create_service("web", references=references, certificate=True)
    with pytest.raises(InvalidReference, match=r"add --secret tls\.key"):
        await lab.create_service("web", references=references)


async def test_secret_placeholder_in_a_template_is_not_filled_by_a_config_of_the_same_name(
    lab: ControlLab,
):
    await create_template(lab, b'{{ secret "plain" }}')
    await create_config(lab, "plain")
    references = (PLAIN, build_reference("app.conf", config=True))
    with pytest.raises(InvalidReference, match="add --secret plain"):
        await lab.create_service("web", references=references)


@pytest.mark.threat("T-81")
async def test_service_must_attach_every_config_that_its_template_inserts(lab: ControlLab) -> None:
    """A template can include another config with `{{ config "NAME" }}`. The file can be rendered
    only if the service also has that config, so the service is refused otherwise. Neither a secret
    of that name nor another template is accepted in its place.
    """
    await create_template(lab, b'{{ config "plain" }} {{ config "ca" }} {{ secret "plain" }}')
    shown = lab.configs.inspect(ADMIN, "app.conf")
    assert shown["inserts"] == ["plain"]
    assert shown["inserts_configs"] == ["plain", "ca"]
    await create_config(lab, "plain")
    await lab.create_secret("plain")
    conf, secret = build_reference("app.conf", config=True), build_reference("plain", target="pw")
    advice = r"add --config plain --config ca \(in an update: --config-add plain --config-add ca, "
    with pytest.raises(InvalidReference, match=advice):
        await lab.create_service("web", references=(conf, secret))
    await create_template(lab, b"x", "nested")
    nested = build_reference("nested", config=True, target="ca")
    with pytest.raises(InvalidReference, match="inserts config 'ca', which is a template"):
        await lab.create_service("web", references=(conf, secret, PLAIN, nested))
    await create_config(lab, "ca")
    await lab.create_service(
        "web", references=(conf, secret, PLAIN, build_reference("ca", config=True))
    )
    await create_template(lab, b'{{ config "itself" }}', "itself")
    with pytest.raises(InvalidReference, match="which is a template too"):
        await lab.create_service("b", references=(build_reference("itself", config=True),))


async def test_template_syntax_is_checked_only_for_template_configs(lab: ControlLab) -> None:
    with pytest.raises(InvalidRequest, match="line 2: a template takes"):
        await create_template(lab, b"a\n{{ .Node.ID }}")
    many = b"".join(b'{{ secret "s%d" }}' % number for number in range(64)) + b'{{ config "c" }}'
    with pytest.raises(InvalidRequest, match="at most 64 secrets"):
        await create_template(lab, many)
    await create_config(lab, "plain", b"{{ .Node.ID }}")
    assert lab.configs.inspect(ADMIN, "plain")["template"] is False


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
async def test_utf_16_is_refused_in_a_template_but_stored_in_a_plain_config(
    lab: ControlLab, encoding: str
) -> None:
    content = 'password={{ secret "db" }}'.encode(encoding)
    with pytest.raises(InvalidRequest, match="save it as UTF-8"):
        await create_template(lab, content, "app")
    await create_config(lab, "app", content)
    assert b64decode((await lab.configs.read(ADMIN, "app"))["data"]) == content


async def test_template_may_be_in_latin_1_except_for_its_placeholders(lab: ControlLab) -> None:
    """Java reads its properties in Latin-1, and the text between placeholders is only copied."""
    await create_template(lab, b'# caf\xe9\npassword={{ secret "db" | properties }}')
    assert lab.configs.inspect(ADMIN, "app.conf")["inserts"] == ["db"]
    with pytest.raises(InvalidRequest, match="save it as UTF-8"):
        await create_template(lab, b'{{ secret "db" | field "caf\xe9" }}', "other")
