"""Intermediate CAs keep their keys when renewed, so old and new certificates work together."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.issuing import authority_ends, trust_bundle, workload_anchors
from strongroom.cluster.control.operations.authority_renewal import renew_authorities
from strongroom.cluster.pki.ca import ROOT_LIFE
from strongroom.cluster.protocol.errors import Conflict
from tests.unit.control.duties.authority_rotation import Rotation
from tests.unit.control.lab import ControlLab

YEAR = timedelta(days=365)


async def renew_at(lab: ControlLab, when: datetime) -> bool:
    """Set the clock to `when`, and run the job that renews intermediate CA certificates before they
    expire. Return whether it renewed any.
    """
    lab.clock.jump(when)
    before = trust_bundle(lab.view)
    await renew_authorities(lab.store, LOCAL_ROOT, lab.clock, lab.entropy)
    after = trust_bundle(lab.view)
    after.verify(before.root_digest())
    return after != before


def get_root_start(lab: ControlLab) -> datetime:
    return dict(authority_ends(lab.view))["root"] - ROOT_LIFE


async def test_intermediate_cas_are_renewed_in_their_last_year_until_the_root_ca_expires(
    lab: ControlLab,
):
    start = get_root_start(lab)
    assert not await renew_at(lab, start + 8.9 * YEAR)
    assert await renew_at(lab, start + 9.1 * YEAR)
    assert not await renew_at(lab, start + 9.2 * YEAR)
    assert await renew_at(lab, start + 19.5 * YEAR)
    assert {ends for _, ends in authority_ends(lab.view)} == {start + ROOT_LIFE}
    for anchor in workload_anchors(lab.view):
        assert x509.load_der_x509_certificate(anchor).not_valid_after_utc == start + ROOT_LIFE
    await lab.join("n1")
    assert not await renew_at(lab, start + 19.9 * YEAR)
    assert not await renew_at(lab, start + 21 * YEAR)
    with pytest.raises(Conflict, match="has expired"):
        await lab.join("n2")


async def test_certificates_stay_valid_if_a_ca_is_renewed_while_the_clock_is_years_ahead(lab):
    start, members = get_root_start(lab), Rotation(lab)
    lab.clock.jump(datetime.now(UTC))  # TLS compares the certificates with it
    await members.initialise()
    old_manager = members.held["manager"]
    assert await renew_at(lab, start + 15 * YEAR)
    lab.clock.jump(datetime.now(UTC))
    await members.renew_manager()
    members.assert_clients_connect()
    await members.renew_node()
    members.assert_clients_connect()
    members.shake_hands(members.held["node"], old_manager)
