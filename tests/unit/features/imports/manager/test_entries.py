"""Tests what a manager says of an imported entry, and that storing it has the same outcome."""

from codecs import BOM_UTF8

import msgspec
import pytest

from strongroom.cluster.control.operations.secrets import NewSecret
from strongroom.cluster.control.rules.secrets import imports, versions
from strongroom.cluster.features.imports.manager.entries import Entry
from strongroom.cluster.features.imports.manager.operations import Imports
from strongroom.cluster.protocol.api.secrets import Prune, Rollback, VersionTerms
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import LostVersion, NodeState
from strongroom.cluster.store.records.secrets import LeakedDigest, RotationSchedule, ValueMark
from strongroom.cluster.store.records.services import FailureAction
from tests.unit.control.fixtures import lab, stores
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.operations.rotating import rotate, run_placement

__all__ = ["lab", "stores"]  # fixtures

URGENT = VersionTerms(overlap_s=0)


def get_secret(lab):
    return lab.view.secret_by_name("db").record


def read_value(lab):
    secret = get_secret(lab)
    return lab.store.open_value(secret.id, secret.primary.number).reveal()


async def create(lab, value=b"first"):
    new = NewSecret.checked("db", {"team": "red"}, SecretBytes(value), imported_from=b"")
    await Imports(lab.requests, lab.secrets).create(lab.context(DEPLOYER), [new])


async def create_as_earlier_release(lab, value=b"first"):
    await lab.create_secret("db", value)
    marked = msgspec.structs.replace(get_secret(lab).primary, mark=ValueMark(bytes(32), 10))
    await lab.write(versions.with_version(get_secret(lab), marked))


async def compare(lab, value, *, remember=True, **fields):
    entries = [Entry("db", SecretBytes(value), **fields)]
    manager = Imports(lab.requests, lab.secrets)
    return (await manager.compare(lab.context(), entries, remember=remember)).body["secrets"][0]


async def judge(lab, value, **fields):
    """Return an entry's verdict, which a dry run must predict."""
    predicted = await compare(lab, value, remember=False, **fields)
    assert await compare(lab, value, **fields) == predicted
    return predicted["verdict"]


async def store(lab, value, **fields):
    entries = [Entry("db", SecretBytes(value), **fields)]
    result = await Imports(lab.requests, lab.secrets).rotate(lab.context(), entries)
    return result.body["secrets"][0]


async def restore(lab):
    lab.clock.advance(60)
    now_s = int(lab.clock.now_s())
    cluster = lab.store.cluster
    await lab.write(msgspec.structs.replace(cluster, first_version=99, incarnation_counter=now_s))
    lab.clock.advance(60)


@pytest.mark.threat("T-245")
@pytest.mark.control("T-245", without="cluster/control/rules/secrets/imports.py::judge")
@pytest.mark.parametrize("stale", [b"first", b"first\n", BOM_UTF8 + b"first\r\n"])
async def test_stale_entry_undoes_no_rotation(lab, monkeypatch, stale):
    await create(lab)
    await rotate(lab, b"by hand")
    await run_placement(lab)
    assert (await lab.versions.prune(lab.context(), "db", Prune(keep=0))).body["destroyed"] == [1]
    assert await judge(lab, stale) == "stale"
    with pytest.raises(Conflict):
        await store(lab, stale)
    assert read_value(lab) == b"by hand"
    monkeypatch.setattr(imports, "judge", lambda *_: imports.Verdict.CHANGED)
    await store(lab, stale)
    assert read_value(lab) == stale


@pytest.mark.parametrize(("value", "is_named"), [(b"edited", False), (b"first", True)])
async def test_edited_or_named_entry_replaces_a_value_from_another_source(lab, value, is_named):
    await create(lab)
    await rotate(lab, b"by hand")
    assert await judge(lab, value, is_named=is_named) == "changed"
    await store(lab, value, is_named=is_named)
    assert read_value(lab) == value
    await rotate(lab, b"by hand again")
    assert await judge(lab, value) == "stale"


async def test_equal_entry_becomes_the_last_import_but_not_in_a_dry_run(lab):
    await create(lab)
    await rotate(lab, b"by hand")
    before = get_secret(lab)
    assert (await compare(lab, b"by hand", remember=False))["verdict"] == "same"
    assert get_secret(lab) == before
    await compare(lab, b"by hand")
    noted = get_secret(lab)
    assert noted.updated_at == before.updated_at
    await compare(lab, b"by hand")
    assert get_secret(lab) == noted
    await rotate(lab, b"by hand again")
    assert await judge(lab, b"by hand") == "stale"


async def test_entry_whose_rollout_was_rolled_back_fails_until_it_is_corrected(lab):
    await create(lab)
    node = await lab.join("n1")
    policy = UpdateDraft(canary=1, on_failure=FailureAction.ROLLBACK)
    await lab.create_service("web", "db", update=policy)
    await run_placement(lab)
    await lab.report_mounted("web", node, {"db": 1})
    await store(lab, b"bad")
    await run_placement(lab)
    await lab.report_mounted("web", node, {"db": 1}, error="no space")
    await run_placement(lab)
    for _ in range(2):
        assert await compare(lab, b"bad") == {"name": "db", "verdict": "rolled-back", "version": 2}
    with pytest.raises(Conflict):
        await store(lab, b"bad")
    assert await judge(lab, b"bad", is_named=True) == "changed"
    assert await judge(lab, b"corrected") == "changed"


async def test_entry_that_an_operator_rolled_back_is_stale(lab):
    await create(lab)
    await store(lab, b"second")
    await lab.versions.rollback(lab.context(), "db", Rollback())
    assert await judge(lab, b"second") == "stale"


async def test_leaked_entry_is_stale_unless_it_is_named_or_an_edit(lab):
    await create(lab)
    await store(lab, b"second")
    await rotate(lab, b"fresh", URGENT)
    assert await judge(lab, b"second") == "stale"
    for value, is_named in ((b"second", True), (b"first", False)):
        assert await judge(lab, value, is_named=is_named) == "leaked"
        with pytest.raises(Conflict, match="leaked"):
            await store(lab, value, is_named=is_named)


async def test_leaked_value_is_recognised_by_a_digest_that_includes_its_byte_order_mark(lab):
    """Earlier releases stored such digests, and a destroyed value cannot be hashed again."""
    await lab.create_secret("db", BOM_UTF8 + b"stolen")
    await rotate(lab, b"fresh", URGENT)
    digest = LeakedDigest(lab.store.keyring._blinder.blind(b"value|" + BOM_UTF8 + b"stolen"))
    old = msgspec.structs.replace(get_secret(lab).versions[0], leaked_digest=digest)
    await lab.write(versions.with_version(get_secret(lab), old))
    with pytest.raises(Conflict, match="leaked"):
        await rotate(lab, b"stolen")


async def test_secret_with_a_hook_skips_a_stale_entry_and_refuses_an_edit(lab):
    await create(lab)
    await rotate(lab, b"generated")
    schedule = RotationSchedule(0.0, "hex", hook="party")
    await lab.write(msgspec.structs.replace(get_secret(lab), schedule=schedule))
    assert [await judge(lab, value) for value in (b"first", b"edited")] == ["stale", "hook"]


async def test_import_of_an_earlier_release_is_recognised_and_can_be_edited(lab):
    await lab.create_secret("db", b"older")
    await rotate(lab, b"first")
    marked = msgspec.structs.replace(get_secret(lab).primary, mark=ValueMark(bytes(32), 10))
    await lab.write(versions.with_version(get_secret(lab), marked))
    assert lab.secrets.inspect(ADMIN, "db")["versions"][-1]["imported"]
    assert [await judge(lab, value) for value in (b"edited", b"first")] == ["changed", "same"]


async def test_secret_that_was_never_rotated_takes_an_entry_without_a_digest(lab):
    await lab.create_secret("db", b"by hand")
    assert await judge(lab, b"first") == "changed"


@pytest.mark.parametrize("event", ["upgrade", "restore"])
async def test_without_a_current_digest_only_a_named_entry_replaces_a_rotated_value(lab, event):
    if event == "upgrade":
        await create_as_earlier_release(lab)
    else:
        await create(lab)
        await restore(lab)
    await rotate(lab, b"by hand")
    assert [await judge(lab, b"maybe old") for _ in range(2)] == ["unsure", "unsure"]
    with pytest.raises(Conflict):
        await store(lab, b"maybe old")
    await store(lab, b"maybe old", is_named=True)
    await rotate(lab, b"by hand again")
    assert await judge(lab, b"edited") == "changed"


async def test_leaked_entry_without_a_digest_is_stale(lab):
    await create_as_earlier_release(lab)
    await rotate(lab, b"fresh", URGENT)
    assert [await judge(lab, value) for value in (b"first", b"other")] == ["stale", "unsure"]


async def test_stale_entry_confirms_the_digest_after_a_restore(lab):
    await create(lab)
    await rotate(lab, b"by hand")
    await restore(lab)
    assert [await judge(lab, value) for value in (b"first", b"edited")] == ["stale", "changed"]


async def test_only_a_named_entry_replaces_a_version_that_a_restore_has_lost(lab):
    await create(lab)
    node = await lab.join("n1")
    await restore(lab)
    await lab.set_node_state(node, NodeState.READY, lost=(LostVersion("a" * 26, 9, "db"),))
    assert await judge(lab, b"maybe old") == "unsure"
    assert await compare(lab, b"first") == {"name": "db", "verdict": "same"}
    assert (await store(lab, b"first"))["version"] == 1
    assert (await compare(lab, b"first", is_named=True))["store_again"]
    assert (await store(lab, b"first", is_named=True))["version"] == 99


@pytest.mark.parametrize("is_named", [False, True])
async def test_file_that_was_stored_whole_is_unchanged_although_its_line_is_sent(lab, is_named):
    await create_as_earlier_release(lab, BOM_UTF8 + b"pw\n")
    line = {"dropped": ["bom", "lf"], "is_named": is_named}
    assert await judge(lab, b"pw", **line) == "same"
    assert (await store(lab, b"pw", **line))["unchanged"]
    assert read_value(lab) == BOM_UTF8 + b"pw\n"


async def test_removing_the_line_break_that_was_stored_is_an_edit(lab):
    await create(lab, b"pw\n")
    assert await judge(lab, b"pw") == "changed"
    await store(lab, b"pw")
    assert read_value(lab) == b"pw"


async def test_new_secret_of_the_same_name_knows_no_earlier_import(lab):
    await create(lab)
    await lab.secrets.remove(lab.context(), "db")
    await lab.create_secret("db", b"by hand")
    assert get_secret(lab).last_import is None
