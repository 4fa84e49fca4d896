"""A manager renews its own TLS certificate while it runs, and records it before using it."""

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
from tests.servers.manager.admitting import build_certificate
from tests.servers.manager.initialised_cluster import (
    TRUST_DOMAIN,
    InitialisedCluster,
    initialise_cluster,
)


@pytest.fixture
async def cluster(tmp_path: Path, seed: int) -> AsyncIterator[InitialisedCluster]:
    # TLS contexts are tested with the real time, so the cluster is created in the past.
    clock = ManualClock(datetime.now(UTC) - timedelta(days=80))
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        yield cluster


def parse_leaf(chain: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificates(chain)[0]


def get_recorded_serials(cluster: InitialisedCluster) -> tuple[str, ...]:
    stored = cluster.store.view.managers.get(cluster.founding.contents.manager_id)
    assert stored is not None
    return stored.record.serials


def get_served_context(context: LiveContext) -> ssl.SSLContext:
    """Return the TLS context that new connections use."""
    return context._current


async def test_recent_certificate_is_not_renewed(cluster: InitialisedCluster) -> None:
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    before = get_served_context(certificate.api_context)
    cluster.clock.advance(timedelta(days=40))
    await certificate.refresh()
    assert certificate.contents is cluster.founding.contents
    assert get_served_context(certificate.api_context) is before


async def test_manager_renews_its_certificate_before_expiry_and_serves_the_new_one_at_once(
    cluster: InitialisedCluster,
) -> None:
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    old, joining = (
        get_served_context(certificate.api_context),
        get_served_context(certificate.join_context),
    )
    cluster.clock.advance(timedelta(days=80))
    await certificate.refresh()
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_after_utc > cluster.clock.now() + timedelta(days=89)
    assert get_served_context(certificate.api_context) is not old
    assert get_served_context(certificate.join_context) is not joining
    assert get_recorded_serials(cluster)[0] == format(leaf.serial_number, "x")
    assert len(get_recorded_serials(cluster)) == 2


async def test_renewed_certificate_survives_a_restart(cluster: InitialisedCluster) -> None:
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    cluster.clock.advance(timedelta(days=80))
    await certificate.refresh()
    contents, _ = open_seal_file(cluster.config.seal_file, cluster.unlock_key)
    assert contents.tls_certificate_chain == certificate.contents.tls_certificate_chain
    assert contents.tls_key == certificate.contents.tls_key
    assert contents.root_key == cluster.founding.contents.root_key


async def test_expired_certificate_is_renewed_when_the_manager_starts(cluster: InitialisedCluster):
    cluster.clock.advance(timedelta(days=200))
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_after_utc > cluster.clock.now()


async def test_manager_starts_with_its_existing_valid_certificate_if_the_store_is_unwritable(
    cluster: InitialisedCluster,
) -> None:
    """A manager tries to renew an ageing certificate at startup, which needs a write to the store.
    If that failure stopped the manager, an operator would have to unlock it again.
    """
    cluster.clock.advance(timedelta(days=80))
    await cluster.store.close()
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    assert certificate.contents is cluster.founding.contents
    assert get_served_context(certificate.api_context) is certificate.api_context.front


async def test_renewed_certificate_is_not_used_if_it_cannot_be_recorded_in_the_store(
    cluster: InitialisedCluster,
):
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    before = get_served_context(certificate.api_context)
    cluster.clock.advance(timedelta(days=80))
    await cluster.store.close()
    with pytest.raises(Unavailable):
        await certificate.refresh()
    assert get_served_context(certificate.api_context) is before
    contents, _ = open_seal_file(cluster.config.seal_file, cluster.unlock_key)
    assert contents.tls_certificate_chain == cluster.founding.contents.tls_certificate_chain


async def test_certificate_dated_in_the_future_is_replaced_once_the_clock_is_set_back(
    cluster: InitialisedCluster,
) -> None:
    cluster.clock.jump(cluster.clock.now() - timedelta(days=2))
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= cluster.clock.now() < leaf.not_valid_after_utc
    cluster.clock.jump(cluster.clock.now() - timedelta(hours=5))
    await certificate.refresh()
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= cluster.clock.now()


async def test_certificate_renewal_works_again_after_a_fast_clock_is_corrected(
    cluster: InitialisedCluster,
) -> None:
    """A manager whose clock is ahead issues itself a certificate that TLS rejects as not yet valid.
    That certificate must not block the next renewal.
    """
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    before = get_served_context(certificate.api_context)
    cluster.clock.jump(datetime.now(UTC) + timedelta(hours=5))
    with pytest.raises(InvalidRequest):
        await certificate.refresh()
    cluster.clock.jump(datetime.now(UTC))
    await certificate.refresh()
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    assert leaf.not_valid_before_utc <= cluster.clock.now()
    assert get_served_context(certificate.api_context) is not before


async def test_ca_certificates_are_backdated_by_over_a_year(
    cluster: InitialisedCluster,
) -> None:
    """The CAs must stay valid if the clock was ahead at `init` and is corrected later."""
    bundle = trust_bundle(cluster.store.view)
    for der in (*bundle.roots, *bundle.control, *bundle.workload):
        begins = x509.load_der_x509_certificate(der).not_valid_before_utc
        assert begins < cluster.clock.now() - timedelta(days=366)


async def test_changed_manager_address_is_stored_and_included_in_its_certificate(
    cluster: InitialisedCluster,
) -> None:
    cluster.config = replace(cluster.config, advertise="m1.example")
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    assert managers_of(cluster.store.view).managers == ("m1.example:7443",)
    assert managers_of(cluster.store.view).join_addresses == ("m1.example:7443",)
    leaf = parse_leaf(certificate.contents.tls_certificate_chain)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["m1.example"]
    kept = certificate.contents
    await certificate.refresh()
    assert certificate.contents is kept


async def test_changing_the_unlock_method_of_a_manager_is_recorded_in_the_store(
    cluster: InitialisedCluster,
):
    certificate = build_certificate(cluster)
    before = cluster.store.view.revision
    await certificate.ensure_fresh()
    assert cluster.store.view.revision == before
    certificate.config = replace(cluster.config, unlock_command=("/bin/key",))
    await certificate.refresh()
    stored = cluster.store.view.managers.get(cluster.founding.contents.manager_id)
    assert stored is not None
    assert stored.record.unlocked_by == "command"
    certificate.config = cluster.config
    await certificate.refresh()
    stored = cluster.store.view.managers.get(cluster.founding.contents.manager_id)
    assert stored is not None
    assert stored.record.unlocked_by == ""


async def start_ca_rotation(cluster: InitialisedCluster) -> None:
    """Start rotating the CA that issues the managers' certificates."""
    identity = SpiffeId(TRUST_DOMAIN, Kind.OPERATOR, "ada")
    admin = Principal(identity, str(identity), Role.ADMIN)
    context = RequestContext(admin, cluster.entropy.id(), "digest")
    await cluster.cases.authorities.rotate(context, CONTROL)


async def end_rotation_step(cluster: InitialisedCluster) -> None:
    """Advance the rotation of the CA that issues the managers' certificates by one step."""
    new = find_rotation(cluster.store.view, CONTROL)
    assert new is not None
    steps = next_steps(cluster.store.view, new, cluster.clock.now_s())
    await cluster.store.commit(Write(tuple(steps)))


@pytest.mark.threat("T-94")
async def test_certificate_is_renewed_once_in_each_step_of_ca_rotation(
    cluster: InitialisedCluster,
) -> None:
    """A CA rotation has three steps, each of which changes which CAs sign or are trusted, so a
    manager renews its certificate at each. After the last step, it must trust only the new CA, so
    that connections that rely on the old CA are closed.
    """
    certificate, trusted = build_certificate(cluster), []
    certificate.on_distrust = trusted.append
    await certificate.ensure_fresh()
    await start_ca_rotation(cluster)
    for authorities in (2, 2, 1):
        before = certificate.contents
        await certificate.refresh()
        after = certificate.contents
        await certificate.refresh()
        assert after is certificate.contents is not before
        assert len(certificate._in_force[1]) == authorities
        await end_rotation_step(cluster)
    (new,) = trust_bundle(cluster.store.view).control
    assert trusted == [{key_id_of(new)}]
    parse_leaf(after.tls_certificate_chain).verify_directly_issued_by(
        x509.load_der_x509_certificate(new)
    )


async def test_manager_that_missed_a_ca_rotation_renews_its_certificate_before_serving(
    cluster: InitialisedCluster,
) -> None:
    await start_ca_rotation(cluster)
    for _ in range(3):
        await end_rotation_step(cluster)
    certificate = build_certificate(cluster)
    await certificate.ensure_fresh()
    (new,) = trust_bundle(cluster.store.view).control
    parse_leaf(certificate.contents.tls_certificate_chain).verify_directly_issued_by(
        x509.load_der_x509_certificate(new)
    )
