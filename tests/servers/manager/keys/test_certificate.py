"""A manager's own certificate: valid when it serves, recorded before use, replaced at run time."""

import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.control.rules.identity.authorities import CONTROL, find_rotation, next_steps
from strongroom.cluster.dispatcher.presence import managers_of
from strongroom.cluster.pki.tls import LiveContext, key_id_of
from strongroom.cluster.protocol.errors import InvalidRequest, Unavailable
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.seal.unlock import open_seal_file
from strongroom.cluster.store.steps import Write
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.admitting import certificate_of
from tests.servers.manager.founded import TRUST_DOMAIN, Founded, founded_cluster


@pytest.fixture
async def founded(tmp_path: Path, seed: int) -> AsyncIterator[Founded]:
    # TLS contexts are tested with the real time, so the cluster was founded in the past.
    clock = ManualClock(datetime.now(UTC) - timedelta(days=80))
    async with founded_cluster(tmp_path, clock, seed) as founded:
        yield founded


def leaf_of(chain: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificates(chain)[0]


def recorded(founded: Founded) -> tuple[str, ...]:
    stored = founded.store.view.managers.get(founded.founding.contents.manager_id)
    assert stored is not None
    return stored.record.serials


def shown(context: LiveContext) -> ssl.SSLContext:
    """Return what new handshakes get."""
    return context._current


async def test_young_certificate_is_kept(founded: Founded) -> None:
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    before = shown(certificate.api_context)
    founded.clock.advance(timedelta(days=40))
    await certificate.refresh()
    assert certificate.contents is founded.founding.contents
    assert shown(certificate.api_context) is before


async def test_certificate_is_renewed_in_time_and_served_at_once(founded: Founded) -> None:
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    old, joining = shown(certificate.api_context), shown(certificate.join_context)
    founded.clock.advance(timedelta(days=80))
    await certificate.refresh()
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_after_utc > founded.clock.now() + timedelta(days=89)
    assert shown(certificate.api_context) is not old
    assert shown(certificate.join_context) is not joining
    assert recorded(founded)[0] == format(leaf.serial_number, "x")
    assert len(recorded(founded)) == 2


async def test_renewed_certificate_survives_a_restart(founded: Founded) -> None:
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    founded.clock.advance(timedelta(days=80))
    await certificate.refresh()
    contents, _ = open_seal_file(founded.config.seal_file, founded.unlock_key)
    assert contents.tls_certificate_chain == certificate.contents.tls_certificate_chain
    assert contents.tls_key == certificate.contents.tls_key
    assert contents.root_key == founded.founding.contents.root_key


async def test_expired_certificate_is_renewed_at_the_start(founded: Founded) -> None:
    founded.clock.advance(timedelta(days=200))
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_after_utc > founded.clock.now()


async def test_start_keeps_a_valid_certificate_while_the_store_cannot_be_written(
    founded: Founded,
) -> None:
    """A failure would end the process, and an operator would have to unlock it again."""
    founded.clock.advance(timedelta(days=80))
    await founded.store.close()
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    assert certificate.contents is founded.founding.contents
    assert shown(certificate.api_context) is certificate.api_context.front


async def test_certificate_that_cannot_be_recorded_is_not_used(founded: Founded) -> None:
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    before = shown(certificate.api_context)
    founded.clock.advance(timedelta(days=80))
    await founded.store.close()
    with pytest.raises(Unavailable):
        await certificate.refresh()
    assert shown(certificate.api_context) is before
    contents, _ = open_seal_file(founded.config.seal_file, founded.unlock_key)
    assert contents.tls_certificate_chain == founded.founding.contents.tls_certificate_chain


async def test_certificate_from_a_clock_that_was_ahead_is_replaced_at_once(
    founded: Founded,
) -> None:
    founded.clock.jump(founded.clock.now() - timedelta(days=2))
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= founded.clock.now() < leaf.not_valid_after_utc
    founded.clock.jump(founded.clock.now() - timedelta(hours=5))
    await certificate.refresh()
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= founded.clock.now()


async def test_certificate_that_cannot_be_served_does_not_hold_up_its_renewal(
    founded: Founded,
) -> None:
    """TLS has the real time: for it, the clock is corrected just after the first renewal."""
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    before = shown(certificate.api_context)
    founded.clock.jump(datetime.now(UTC) + timedelta(hours=5))
    with pytest.raises(InvalidRequest):
        await certificate.refresh()
    founded.clock.jump(datetime.now(UTC))
    await certificate.refresh()
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= founded.clock.now()
    assert shown(certificate.api_context) is not before


async def test_authorities_from_a_clock_that_was_ahead_are_valid_once_it_is_right(
    founded: Founded,
) -> None:
    bundle = trust_bundle(founded.store.view)
    for der in (*bundle.roots, *bundle.control, *bundle.workload):
        begins = x509.load_der_x509_certificate(der).not_valid_before_utc
        assert begins < founded.clock.now() - timedelta(days=366)


async def test_new_address_is_recorded_and_named_in_the_certificate(founded: Founded) -> None:
    founded.config = replace(founded.config, advertise="m1.example")
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    assert managers_of(founded.store.view).managers == ("m1.example:7443",)
    assert managers_of(founded.store.view).join_addresses == ("m1.example:7443",)
    leaf = leaf_of(certificate.contents.tls_certificate_chain)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["m1.example"]
    kept = certificate.contents
    await certificate.refresh()
    assert certificate.contents is kept


async def test_the_record_says_what_unlocks_the_manager(founded: Founded) -> None:
    certificate = certificate_of(founded)
    before = founded.store.view.revision
    await certificate.ensure_fresh()
    assert founded.store.view.revision == before
    certificate.config = replace(founded.config, unlock_command=("/bin/key",))
    await certificate.refresh()
    stored = founded.store.view.managers.get(founded.founding.contents.manager_id)
    assert stored is not None
    assert stored.record.unlocked_by == "command"
    certificate.config = founded.config
    await certificate.refresh()
    stored = founded.store.view.managers.get(founded.founding.contents.manager_id)
    assert stored is not None
    assert stored.record.unlocked_by == ""


async def rotate(founded: Founded) -> None:
    """Start the rotation of the control authority."""
    identity = SpiffeId(TRUST_DOMAIN, Kind.OPERATOR, "ada")
    admin = Principal(identity, str(identity), Role.ADMIN)
    context = RequestContext(admin, founded.entropy.id(), "digest")
    await founded.cases.authorities.rotate(context, CONTROL)


async def end_step(founded: Founded) -> None:
    """End the current step of the rotation, as the duty does."""
    new = find_rotation(founded.store.view, CONTROL)
    assert new is not None
    steps = next_steps(founded.store.view, new, founded.clock.now_s())
    await founded.store.commit(Write(tuple(steps)))


@pytest.mark.threat("T-94")
async def test_certificate_follows_the_rotation_of_the_authority(founded: Founded) -> None:
    """It is renewed once in each step, and connections under the old authority end."""
    certificate, trusted = certificate_of(founded), []
    certificate.on_distrust = trusted.append
    await certificate.ensure_fresh()
    await rotate(founded)
    for authorities in (2, 2, 1):
        before = certificate.contents
        await certificate.refresh()
        after = certificate.contents
        await certificate.refresh()
        assert after is certificate.contents is not before
        assert len(certificate._in_force[1]) == authorities
        await end_step(founded)
    (new,) = trust_bundle(founded.store.view).control
    assert trusted == [{key_id_of(new)}]
    leaf_of(after.tls_certificate_chain).verify_directly_issued_by(
        x509.load_der_x509_certificate(new)
    )


async def test_manager_that_was_off_during_a_rotation_renews_before_it_serves(
    founded: Founded,
) -> None:
    await rotate(founded)
    for _ in range(3):
        await end_step(founded)
    certificate = certificate_of(founded)
    await certificate.ensure_fresh()
    (new,) = trust_bundle(founded.store.view).control
    leaf_of(certificate.contents.tls_certificate_chain).verify_directly_issued_by(
        x509.load_der_x509_certificate(new)
    )
