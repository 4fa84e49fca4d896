"""After an urgent rotation, only a rollback that names a version brings an earlier value back."""

import pytest

from strongroom.cluster.control.operations.rollouts import RolloutActions, RolloutStatus
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.rules.secrets import last_good
from strongroom.cluster.features.imports.manager.entries import Entry
from strongroom.cluster.features.imports.manager.operations import Imports
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.manager.reporting.object_findings import exposed_secrets, revoked_pins
from strongroom.cluster.protocol.api.secrets import Prune, Rollback, VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import LostVersion, NodeState
from strongroom.cluster.store.records.services import FailureAction
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.control.operations.rotating import get_version_states, rotate, run_placement
from tests.unit.control.rotation_lab import RotationLab

pytestmark = pytest.mark.threat("T-151")

URGENT = VersionTerms(overlap_s=0)
PIN = (ReferenceDraft(source="db", version=1),)


@pytest.fixture
async def leaked(lab):
    """A cluster whose secret `db` went from `old` to `stolen`, and then urgently to `fresh`."""
    await lab.create_secret("db", b"old")
    await rotate(lab, b"stolen")
    await rotate(lab, b"fresh", URGENT)
    return lab


def get_secret(lab):
    return lab.view.secret_by_name("db").record


async def roll_back(lab, to=None):
    return (await lab.versions.rollback(lab.context(), "db", Rollback(version=to))).body["version"]


async def import_values(lab, **values):
    versions = [Entry(name, SecretBytes(value), is_named=True) for name, value in values.items()]
    await Imports(lab.requests, lab.secrets).rotate(lab.context(), versions)


async def test_only_a_named_version_returns_and_it_still_counts_as_leaked_afterwards(leaked):
    with pytest.raises(Conflict, match="--to 2"):
        await roll_back(leaked)
    assert await roll_back(leaked, to=2) == 2
    await rotate(leaked, b"next")
    assert last_good.suggest_rollback(leaked.view, get_secret(leaked)) is None
    with pytest.raises(Conflict):
        await roll_back(leaked)


async def test_leaked_primary_version_is_reported_until_it_is_replaced(leaked):
    assert list(exposed_secrets(leaked.view, ADMIN)) == []
    await roll_back(leaked, to=2)
    (finding,) = exposed_secrets(leaked.view, ADMIN)
    assert finding["level"] == "unhealthy"
    assert "secret rotate db FILE" in str(finding["fixes"])
    await rotate(leaked, b"next")
    assert list(exposed_secrets(leaked.view, ADMIN)) == []


async def test_rollbacks_between_later_versions_mark_nothing_as_leaked(leaked):
    await rotate(leaked, b"next")
    assert [await roll_back(leaked) for _ in range(3)] == [3, 4, 3]


@pytest.mark.parametrize("value", [b"old", b"stolen", b"stolen\n", b"\xef\xbb\xbfstolen\r\n"])
@pytest.mark.parametrize("is_destroyed", [False, True])
async def test_leaked_value_cannot_be_entered_or_imported_again(leaked, value, is_destroyed):
    if is_destroyed:
        await leaked.versions.update(leaked.context(), "db", VersionTerms(keep=0))
        await run_placement(leaked)
        assert get_version_states(leaked)[2] == "destroyed"
    with pytest.raises(Conflict, match="leaked"):
        await rotate(leaked, value)
    with pytest.raises(Conflict, match="leaked"):
        await import_values(leaked, db=value)
    assert get_secret(leaked).primary.number == 3


async def test_value_that_a_generated_one_replaced_is_recognised_after_it_is_destroyed(lab):
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=0))
    await rotating.start(overlap_s=0.0)
    await rotating.carry_out()
    assert get_version_states(lab)[1] == "destroyed"
    with pytest.raises(Conflict, match="leaked"):
        await rotate(lab, b"first")


async def test_urgent_repetition_marks_the_earlier_values_but_not_the_current_one(lab):
    await lab.create_secret("db", b"stolen")
    await rotate(lab, b"fresh")
    await rotate(lab, b"fresh", URGENT)
    await run_placement(lab)
    assert (await lab.versions.prune(lab.context(), "db", Prune(keep=0))).body["destroyed"] == [1]
    with pytest.raises(Conflict, match="leaked"):
        await rotate(lab, b"stolen")
    await rotate(lab, b"next")
    assert await roll_back(lab) == 2


async def test_refused_import_does_not_tell_whether_another_entry_has_the_current_value(leaked):
    await leaked.create_secret("other", b"current")
    await leaked.secrets.rotate(leaked.context(), "other", SecretBytes(b"next"), URGENT)
    await leaked.versions.rollback(leaked.context(), "other", Rollback(version=1))
    messages = set()
    for guess in (b"current", b"wrong"):
        with pytest.raises(Conflict) as refusal:
            await import_values(leaked, other=guess, db=b"stolen")
        messages.add(refusal.value.message)
    assert len(messages) == 1


async def test_lost_version_can_be_stored_again_and_is_marked(leaked):
    lost = LostVersion(get_secret(leaked).id, 9, "db")
    await leaked.set_node_state(await leaked.join("n1"), NodeState.READY, lost=(lost,))
    await rotate(leaked, b"stolen")
    assert get_secret(leaked).primary.leaked


async def test_failed_rollout_of_an_urgent_rotation_is_not_rolled_back(lab):
    await lab.create_secret("db")
    node = await lab.join("n1")
    policy = UpdateDraft(canary=1, on_failure=FailureAction.ROLLBACK)
    await lab.create_service("web", "db", update=policy)
    await run_placement(lab)
    await lab.report_mounted("web", node, {"db": 1})
    done = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"fresh"), URGENT)
    rollout = done.body["rollout"]
    assert RolloutStatus(lab.requests).inspect(ADMIN, rollout)["before_unfit"]
    await run_placement(lab)
    await lab.report_mounted("web", node, {"db": 1}, error="no space")
    await run_placement(lab)
    assert RolloutStatus(lab.requests).inspect(ADMIN, rollout)["state"] == "paused"
    with pytest.raises(Conflict, match="leaked"):
        await RolloutActions(lab.requests).rollback(lab.context(), rollout)
    assert get_secret(lab).primary.number == 2


@pytest.mark.parametrize("gives_up", [False, True])
async def test_unconfirmed_urgent_rotation_does_not_return_to_the_old_password(lab, gives_up):
    rotating = RotationLab(lab)
    await rotating.initialise()
    rotating.party.refuses.add(HookAction.CONFIRM)
    await rotating.start(overlap_s=0.0)
    await rotating.carry_out()
    if gives_up:
        await rotating.scheduled.give_up(lab.context(), "db")
    await rotating.carry_out(20, step_s=60)
    assert rotating.rotation.step == "failed"
    assert rotating.secret.primary.number == 2
    assert rotating.value() in rotating.party.accepted


async def test_pin_is_reported_until_it_is_removed_and_cannot_return(lab):
    await lab.create_secret("db", team="red")
    await lab.create_service("web", references=PIN)
    done = await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(b"fresh"), URGENT)
    assert (done.body["pinned_by"], done.body["pinned_by_others"]) == ([], 1)
    assert [found["code"] for found in revoked_pins(lab.view, ADMIN)] == [
        Code.PINNED_VERSION_LEAKED
    ]
    with pytest.raises(Conflict, match="leaked"):
        await lab.create_service("second", references=PIN, uid=21_001)
    scaled = build_service_draft("web", references=PIN, replicas=2)
    await lab.services.update(lab.context(), "web", scaled)

    changed = await lab.services.update(lab.context(), "web", build_service_draft("web", "db"))
    assert changed.body["rollback_refused"]
    with pytest.raises(Conflict, match="leaked"):
        await lab.services.rollback(lab.context(), "web")
    await run_placement(lab)
    assert get_version_states(lab)[1] == "retired"
    assert list(revoked_pins(lab.view, ADMIN)) == []


async def test_pin_of_an_only_password_cannot_return_after_the_hook_has_replaced_it(lab):
    rotating = RotationLab(lab)
    await rotating.initialise()
    services = Services(lab.requests, lab.entropy, lambda _hook: True)
    for draft in (build_service_draft("web", references=PIN), build_service_draft("web", "db")):
        await services.update(lab.context(), "web", draft)
        await rotating.carry_out(2)
    assert "rollback_refused" not in services.inspect(ADMIN, "web")
    await rotating.start()
    await rotating.carry_out()
    assert services.inspect(ADMIN, "web").get("rollback_refused")
    with pytest.raises(Conflict, match="replaced"):
        await services.rollback(lab.context(), "web")
    with pytest.raises(Conflict, match="replaced"):
        await services.update(lab.context(), "web", build_service_draft("web", references=PIN))
    with pytest.raises(Conflict, match="replaced"):
        await services.create(lab.context(), build_service_draft("new", references=PIN, uid=21_001))
    await lab.services.rollback(lab.context(), "web")  # with a second password
