"""The current programs run under old systemd units, which an upgrade may leave in place."""

import pytest

from strongroom.cluster.features.setup import units
from strongroom.cluster.features.setup.record import Record
from tests.harness.release.releases import RELEASED, V4, V7, V8
from tests.processes.e2e import under_systemd
from tests.processes.e2e.under_systemd import base, systemd  # noqa: F401  # fixtures

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize("release", [V4, V7, V8], ids=str)
def test_cluster_runs_under_systemd_units_of_earlier_release(systemd, release, monkeypatch):  # noqa: F811  # the fixture
    monkeypatch.setattr(under_systemd, "UNITS", release.source / "packaging" / "systemd")
    monkeypatch.setattr(under_systemd, "UID", 23_401)  # the original may run at the same time
    under_systemd.check_cluster_under_units(systemd)


@pytest.mark.parametrize("release", RELEASED, ids=str)
def test_setup_does_not_mistake_systemd_units_of_earlier_releases_for_user_edits(release):
    """If a user copied an earlier release's unit file by hand, `strongroom setup` has no record of
    it. It must recognise the file by its content, or it would treat the file as edited.
    """
    shipped = {path.name: path for path in (release.source / "packaging/systemd").iterdir()}
    for name in shipped.keys() & {units.MANAGER, units.AGENT, units.DOCKER_SOCKET}:
        is_current = shipped[name].read_bytes() == (under_systemd.UNITS / name).read_bytes()
        assert is_current or not units.is_edited(shipped[name], Record()), name
