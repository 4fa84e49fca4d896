"""Services that hold a secret or config: who is told of them, and who keeps it when a label goes.

Deployer dan is of team red.
"""

import json

import msgspec
import pytest

from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.pages import WHOLE
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.errors import ConfigInUse, Conflict, PermissionDenied, SecretInUse
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.records.secrets import RotationRecord
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, drafted

RED, BLUE = {"team": "red"}, {"team": "blue"}


async def lent(lab: ControlLab) -> None:
    """A secret of red's in a service of red's."""
    await lab.secret("db", team="red")
    await lab.service("web", "db", labels=RED)


async def test_a_list_tells_each_change_at_once_and_each_reader_their_own(lab: ControlLab) -> None:
    """The JSON of a secret is kept for the next list, whoever asks for it."""

    def listed() -> bytes:
        for reader in (AUDITOR, DEPLOYER, AUDITOR):
            texts = lab.secrets.list_json(reader, WHOLE).entries
            assert [json.loads(bytes(one)) for one in texts] == lab.secrets.list(reader).entries
        return msgspec.json.encode(lab.secrets.list(AUDITOR).entries)

    await lab.secret("db", team="red")
    seen = [listed()]
    await lab.service("backup", "db")
    seen.append(listed())
    await lab.service("web", "db", labels=RED)
    seen.append(listed())
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"2"))
    seen.append(listed())
    secret_id = SECRETS.get(lab.view, "db").record.id
    await lab.write(
        RotationRecord(
            id="r",
            secret_id=SecretId(secret_id),
            name="db",
            generator="password",
            previous=VersionNumber(2),
            started_at=1.0,
            started_by="ops",
        )
    )
    seen.append(listed())
    await lab.services.remove(lab.context(), "backup")
    await lab.secret("other", team="red")
    seen.append(listed())
    assert len(set(seen)) == len(seen), "each change is one that a list shows"


def labels(lab: ControlLab) -> dict[str, str]:
    return SECRETS.get(lab.view, "db").record.labels


@pytest.mark.threat("T-69")
async def test_label_is_taken_from_nobody_unsaid(lab: ControlLab) -> None:
    """Whoever gives the secret to another team learns that this one still gets each version."""
    await lent(lab)
    told = r"service 'web',.*--keep-services.*service update web --secret-rm db"
    with pytest.raises(Conflict, match=told):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    assert labels(lab) == RED
    await lab.operators.remove(lab.context(), "dan")
    with pytest.raises(Conflict, match=told):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))


async def test_service_keeps_the_secret_if_that_is_said(lab: ControlLab) -> None:
    await lent(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE, keep_services=True))
    assert labels(lab) == BLUE


@pytest.mark.threat("T-69")
async def test_secret_that_was_taken_out_first_does_not_come_back(lab: ControlLab) -> None:
    await lent(lab)
    await lab.services.update(lab.context(), "web", drafted("web", labels=RED))
    await lab.settle(lab.duty())
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    with pytest.raises(PermissionDenied):
        await lab.services.rollback(lab.context(DEPLOYER), "web")


async def test_spec_that_may_come_back_by_itself_counts(lab: ControlLab) -> None:
    """An update under way that fails goes back to the spec with the secret, without anybody."""
    await lent(lab)
    await lab.join("n1")
    await lab.settle(lab.duty())
    update = UpdateDraft(parallelism=1, monitor_s=5.0)
    await lab.services.update(lab.context(), "web", drafted("web", labels=RED, update=update))
    with pytest.raises(Conflict, match="service 'web'"):
        await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))


async def test_labels_that_give_nobody_a_right_change_as_before(lab: ControlLab) -> None:
    await lent(lab)
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"env": "live"}))
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add={"env": "test"}))
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(remove=("env",)))
    assert labels(lab) == RED


async def test_service_of_nobody_who_loses_a_right_is_in_no_ones_way(lab: ControlLab) -> None:
    await lab.secret("db", team="red")
    await lab.service("backup", "db")
    await lab.secrets.set_labels(lab.context(), "db", LabelChange(add=BLUE))
    assert labels(lab) == BLUE


async def test_config_is_taken_from_nobody_unsaid_either(lab: ControlLab) -> None:
    await lab.configs.create(lab.context(), "conf", RED, SecretBytes(b"x"))
    reference = ReferenceDraft(source="conf", config=True)
    await lab.service("web", references=(reference,), labels=RED)
    with pytest.raises(Conflict, match="service update web --config-rm conf"):
        await lab.configs.set_labels(lab.context(), "conf", LabelChange(add=BLUE))
    await lab.configs.set_labels(lab.context(), "conf", LabelChange(add=BLUE, keep_services=True))


# --- names --------------------------------------------------------------------------------------


@pytest.fixture
async def shared(lab: ControlLab) -> ControlLab:
    """A secret and a config of red's, which an admin gave to a service of blue's as well."""
    await lab.secret("db", team="red")
    await lab.configs.create(lab.context(), "conf", RED, SecretBytes(b"x"))
    conf, pinned = (
        ReferenceDraft(source="conf", config=True),
        ReferenceDraft(source="db", version=1),
    )
    for name, owner in (("reds", RED), ("blues-1", BLUE), ("blues-2", BLUE)):
        await lab.service(name, references=(conf, pinned), labels=owner)
    return lab


@pytest.mark.threat("T-70")
async def test_deployer_is_told_his_services_and_how_many_more(shared: ControlLab) -> None:
    context = shared.context(DEPLOYER)
    for shown in (
        shared.secrets.inspect(DEPLOYER, "db"),
        *shared.secrets.list(DEPLOYER).entries,
        shared.configs.inspect(DEPLOYER, "conf"),
        *shared.configs.list(DEPLOYER).entries,
    ):
        assert shown["used_by"] == ["reds"]
        assert shown["used_by_others"] == 2
    (version,) = shared.versions.list(DEPLOYER, "db")["versions"]  # type: ignore[misc,union-attr]  # JSON
    assert (version["pinned_by"], version["pinned_by_others"]) == (["reds"], 2)  # type: ignore[index,call-overload]  # JSON
    with pytest.raises(SecretInUse, match="in use by service 'reds' and 2 more;"):
        await shared.secrets.remove(context, "db")
    with pytest.raises(ConfigInUse, match="in use by service 'reds' and 2 more;"):
        await shared.configs.remove(context, "conf")


@pytest.mark.threat("T-70")
async def test_refusal_that_is_about_others_alone_only_counts_them(lab: ControlLab) -> None:
    """Dan may take the label away by which the operators of a zone have the secret."""
    zone = {"zone": "a"}
    await lab.write(
        OperatorRecord(id="zoe", role=OperatorRole.DEPLOYER, labels=zone, created_at=0.0)
    )
    await lab.secret("db", **RED, **zone)
    await lab.service("hidden", "db", labels=zone)
    with pytest.raises(Conflict, match="used by 1 service outside your labels") as refused:
        await lab.secrets.set_labels(lab.context(DEPLOYER), "db", LabelChange(remove=("zone",)))
    assert "hidden" not in refused.value.message


@pytest.mark.parametrize("principal", [ADMIN, AUDITOR])
async def test_who_sees_all_is_told_all(shared: ControlLab, principal: Principal) -> None:
    shown = shared.secrets.inspect(principal, "db")
    assert shown["used_by"] == ["blues-1", "blues-2", "reds"]
    assert shown["used_by_others"] == 0
