"""Until `upgrade finish`, no request can store a field that older managers do not know, even if its
operation does not check for that.

The tests declare an existing field as new, as if the newest store format had added it.
"""

import asyncio
import dataclasses

import pytest
from msgspec.structs import replace

from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import Conflict, InvariantViolation
from strongroom.cluster.seal.keyring import NEWEST_FORMAT
from strongroom.cluster.store.records.codec import INTRODUCED
from tests.harness.components.stores import open_sqlite_store
from tests.unit.control.lab import ControlLab


@pytest.fixture
async def stores(tmp_path, seed, monkeypatch):
    """A test store in the second-newest format. The fixture pretends that node records and the
    `name` field of join tokens need the newest format, so that writing either to this store is
    refused.
    """
    monkeypatch.setitem(INTRODUCED, NEWEST_FORMAT, {"join-token.name", "node"})
    async with open_sqlite_store(tmp_path, seed, NEWEST_FORMAT - 1) as stores:
        yield stores


def list_token_names(lab: ControlLab):
    return [stored.record.name for stored in lab.view.join_tokens.values()]


async def test_request_that_needs_a_new_store_format_is_refused_until_the_upgrade_is_finished(
    lab: ControlLab,
):
    with pytest.raises(Conflict) as refusal:
        await lab.create_token(name="n1")
    assert refusal.value.message == (
        "the field `name` needs the upgrade to be finished; once every manager runs this release, "
        "run `strongroom upgrade finish`"
    )
    await lab.store.replace_keyring(dataclasses.replace(lab.store.keyring, format=NEWEST_FORMAT))
    await lab.create_token(name="n2")
    assert list_token_names(lab) == ["n2"]


async def test_dry_run_with_a_field_too_new_for_the_store_format_is_refused(lab: ControlLab):
    dry_run = dataclasses.replace(lab.context(), previewed=[])
    with pytest.raises(Conflict, match="the field `name` needs the upgrade"):
        await lab.tokens.create(dry_run, TokenDraft(role="worker", ttl_s=1800, name="n1"))


async def test_join_is_refused_if_it_writes_a_record_kind_too_new_for_the_store_format(
    lab: ControlLab,
):
    with pytest.raises(Conflict, match="the record kind `node` needs the upgrade"):
        await lab.join("n1")


async def test_request_that_needs_a_store_upgrade_fails_without_affecting_concurrent_requests(
    lab: ControlLab,
):
    requests = (lab.create_token(), lab.create_token(name="n1"), lab.create_token())
    _, refusal, _ = await asyncio.gather(*requests, return_exceptions=True)
    assert isinstance(refusal, Conflict)
    assert list_token_names(lab) == ["", ""]


async def test_storing_a_field_that_the_store_format_lacks_is_an_internal_error_in_background_jobs(
    lab: ControlLab,
):
    """Writing such a field means that a store format check is missing. Raising `Conflict` would
    hide that bug, because background jobs treat conflicts as routine.
    """
    await lab.create_token()
    (stored,) = lab.view.join_tokens.values()
    with pytest.raises(InvariantViolation, match=r"join-token\.name needs format"):
        await lab.write(replace(stored.record, name="n1"))
