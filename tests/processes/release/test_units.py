"""The current programs run under old systemd units, which an upgrade may leave in place."""

import pytest

from strongroom.cluster.features.setup import units
from strongroom.cluster.features.setup.record import Record
from tests.harness.release.history import COMMITS, PREVIOUS_VERSION, read_released_files
from tests.processes.e2e import under_systemd
from tests.processes.e2e.under_systemd import base, systemd  # noqa: F401  # fixtures

pytestmark = pytest.mark.needs_root


def unpack_units(version, directory, *more):
    """Unpack a release's units and the paths in `more` below `directory`; return the units'."""
    for name, content in read_released_files(version, "packaging/systemd", *more).items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    return directory / "packaging/systemd"


@pytest.mark.parametrize("version", ["0.5.0", "0.7.0", PREVIOUS_VERSION])
def test_cluster_runs_under_systemd_units_of_earlier_release(
    systemd,  # noqa: F811  # the fixture
    version,
    tmp_path,
    monkeypatch,
):
    # The release's manual has the unit of a service.
    monkeypatch.setattr(under_systemd, "UNITS", unpack_units(version, tmp_path, "docs"))
    monkeypatch.setattr(under_systemd, "UID", 23_401)  # the original may run at the same time
    under_systemd.check_cluster_under_units(systemd)


def test_manager_under_a_unit_that_denies_setuid_names_the_missing_line(
    systemd,  # noqa: F811  # the fixture
    tmp_path,
    monkeypatch,
):
    monkeypatch.setattr(under_systemd, "UNITS", unpack_units("0.4.0", tmp_path, "docs"))
    with pytest.raises(AssertionError, match="add `SystemCallFilter=setuid setuid32`"):
        under_systemd.check_cluster_under_units(systemd)


@pytest.mark.parametrize("version", COMMITS)
def test_setup_does_not_mistake_systemd_units_of_earlier_releases_for_user_edits(version, tmp_path):
    """If a user copied an earlier release's unit file by hand, `strongroom setup` has no record of
    it. It must recognise the file by its content, or it would treat the file as edited.
    """
    shipped = {path.name: path for path in unpack_units(version, tmp_path).iterdir()}
    for name in shipped.keys() & {units.MANAGER, units.AGENT, units.DOCKER_SOCKET}:
        is_current = shipped[name].read_bytes() == (under_systemd.UNITS / name).read_bytes()
        assert is_current or not units.is_edited(shipped[name], Record()), name
