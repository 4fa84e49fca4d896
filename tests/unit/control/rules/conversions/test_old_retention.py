"""Secrets of earlier releases are raised from one earlier value to ten, exactly once."""

import asyncio

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.conversions import old_retention
from strongroom.cluster.manager.storage import upgrading
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import NoQuorum
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import build_secret_record
from tests.unit.control.operations.rotating import read_value, rotate, run_placement

MANY = 3 * upgrading.STEPS_PER_WRITE


async def store_old_secrets(lab, count, **fields):
    records = [replace(build_secret_record(f"s{number}", 1), **fields) for number in range(count)]
    await asyncio.gather(*(lab.store.commit(Write((Create(record),))) for record in records))


async def create_old_secret(lab):
    await lab.create_secret("db", b"good")
    await lab.write(replace(lab.view.secret_by_name("db").record, keep=1, keep_is_default=None))


async def upgrade(store):
    await upgrading.upgrade_store(store, "m1", 0.0)


def list_keeps(store):
    return [stored.record.keep for stored in store.view.secrets.values()]


@pytest.mark.parametrize(("before", "after"), [(0, 0), (1, 10), (2, 2), (50, 50)])
async def test_upgrade_raises_keep_only_from_one(lab, before, after):
    await store_old_secrets(lab, 1, keep=before)
    await upgrade(lab.store)
    assert list_keeps(lab.store) == [after]


@pytest.mark.parametrize("is_upgraded_first", [True, False])
async def test_keep_of_one_that_an_operator_chose_survives_the_next_start(lab, is_upgraded_first):
    await create_old_secret(lab)
    if is_upgraded_first:  # otherwise, damage has postponed the conversion
        await upgrade(lab.store)
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=1))
    await lab.secrets.create(lab.context(), "new", {}, SecretBytes(b"x"), VersionTerms(keep=1))
    await lab.versions.update(lab.context(), "new", VersionTerms(overlap_s=60))
    await upgrade(lab.store)
    assert list_keeps(lab.store) == [1, 1]


async def test_new_secret_keeps_ten_values_without_a_conversion(lab):
    await lab.create_secret("db")
    assert list_keeps(lab.store) == [10]
    assert list(old_retention.find_changes(lab.view)) == []


async def test_interrupted_conversion_is_continued(lab, monkeypatch):
    await store_old_secrets(lab, MANY)
    commit = lab.store.commit

    async def commit_and_fail(write):
        await commit(write)
        raise NoQuorum

    with monkeypatch.context() as patch:
        patch.setattr(lab.store, "commit", commit_and_fail)
        with pytest.raises(NoQuorum):
            await upgrade(lab.store)
    assert set(list_keeps(lab.store)) == {1, 10}
    await upgrade(lab.store)
    assert list_keeps(lab.store) == [10] * MANY


async def test_two_managers_convert_one_store_at_the_same_time(lab, stores):
    await store_old_secrets(lab, MANY)
    managers = (lab.store, await stores.open("m2"))
    await asyncio.gather(*map(upgrade, managers))
    assert [list_keeps(store) for store in managers] == [[10] * MANY] * 2


async def test_number_of_searches_does_not_grow_with_the_number_of_secrets(lab, monkeypatch):
    await store_old_secrets(lab, MANY)
    searches = []

    def search(view):
        searches.append(view.revision)
        return old_retention.find_changes(view)

    monkeypatch.setattr(upgrading, "CONVERSIONS", [upgrading.Conversion("counted", search)])
    await upgrade(lab.store)
    assert len(searches) == 2


async def test_large_records_are_converted_in_writes_that_fit_a_transaction(lab):
    await store_old_secrets(lab, 100, other_passwords=("x" * 20_000,))
    await upgrade(lab.store)
    assert list_keeps(lab.store) == [10] * 100


async def test_sweep_destroys_no_value_of_a_secret_that_has_missed_its_conversion(lab):
    await create_old_secret(lab)
    for value in (b"typo-1", b"typo-2"):
        await rotate(lab, value)
        await run_placement(lab)
    assert read_value(lab, 1) == b"good"
