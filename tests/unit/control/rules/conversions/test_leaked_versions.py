"""The upgrade marks the versions that an urgent rotation of an earlier release followed."""

from msgspec.structs import replace

from strongroom.cluster.control.rules.conversions import leaked_versions
from strongroom.cluster.manager.storage import upgrading
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from tests.unit.control.operations.rotating import rotate


def get_secret(lab):
    return lab.view.secret_by_name("db").record


async def test_upgrade_marks_the_versions_before_an_urgent_rotation_once(lab):
    await lab.create_secret("db")
    for value, overlap_s in ((b"2", None), (b"3", 0), (b"4", None)):
        lab.clock.advance(1)
        await rotate(lab, value, VersionTerms(overlap_s=overlap_s))
    lab.clock.advance(1)
    await lab.versions.rollback(lab.context(), "db", Rollback())
    old = tuple(replace(v, leaked=False, leaked_digest=None) for v in get_secret(lab).versions)
    await lab.write(replace(get_secret(lab), versions=old))

    await upgrading.upgrade_store(lab.store, "m1", 0.0)
    assert [version.leaked for version in get_secret(lab).versions] == [True, True, False, False]
    assert list(leaked_versions.find_changes(lab.view)) == []


async def test_routine_rotation_of_an_expired_version_is_not_taken_for_an_urgent_one(lab):
    await lab.create_secret("db")
    await lab.versions.update(lab.context(), "db", VersionTerms(overlap_s=10, expires_in_s=60))
    lab.clock.advance(100)
    await rotate(lab, b"renewed")
    assert list(leaked_versions.find_changes(lab.view)) == []
