"""Today's programs run under the units that a release installed: an upgrade may leave them."""

import pytest

from tests.e2e import test_systemd as under_systemd
from tests.e2e.test_systemd import base, systemd  # noqa: F401  # fixtures
from tests.release.releases import V4

pytestmark = [pytest.mark.release, pytest.mark.needs_root]


@pytest.mark.parametrize("release", [V4], ids=str)
def test_a_cluster_lives_within_the_units_of_a_release(systemd, release, monkeypatch):  # noqa: F811  # the fixture
    """The units of manager and agent, and the one for an application in the release's manual."""
    monkeypatch.setattr(under_systemd, "UNITS", release.source / "packaging" / "systemd")
    monkeypatch.setattr(under_systemd, "UID", 23_401)  # the original may run at the same time
    under_systemd.test_a_cluster_lives_within_its_units(systemd)
