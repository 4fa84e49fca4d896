"""The records, certificates and keys that `init` creates for a new cluster."""

from base64 import b64decode
from pathlib import Path

import pytest
from cryptography import x509

from strongroom.cluster.manager.storage.new_cluster import Founder, Founding
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.seal.unlock import UnlockKey, unlock_verifier
from strongroom.cluster.store.records.cluster import AuthorityRecord, ClusterRecord, ManagerRecord
from strongroom.cluster.store.records.members import OperatorRecord
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.servers.manager.initialised_cluster import TRUST_DOMAIN, create_config


@pytest.fixture
def unlock_key(entropy: SeededEntropy) -> UnlockKey:
    return UnlockKey.generate(entropy)


@pytest.fixture
def founder(tmp_path: Path, clock: ManualClock, entropy: SeededEntropy) -> Founder:

    return Founder(create_config(tmp_path), clock, entropy)


def create_cluster(founder: Founder, unlock_key: UnlockKey, **changes: object) -> Founding:
    arguments = {
        "trust_domain": TRUST_DOMAIN,
        "operator": "ada",
        "csr": make_csr(new_key()),
    } | changes
    return founder.found(unlock_key=unlock_key, node_ttl_s=3_600.0, **arguments)  # type: ignore[arg-type]  # one mapping of several types


def test_first_operator_is_an_admin_with_a_certificate_of_the_cluster(
    founder: Founder, unlock_key: UnlockKey
) -> None:
    founding = create_cluster(founder, unlock_key)
    (operator,) = (record for record in founding.records if isinstance(record, OperatorRecord))
    (cluster,) = (record for record in founding.records if isinstance(record, ClusterRecord))
    chain = founding.reply["certificate_chain"]
    assert isinstance(chain, list)
    leaf, control = (x509.load_der_x509_certificate(b64decode(der)) for der in chain)
    leaf.verify_directly_issued_by(control)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    assert uris == [f"spiffe://{TRUST_DOMAIN}/operator/ada"]
    assert operator.serials == (format(leaf.serial_number, "x"),)
    assert operator.role.value == "admin"
    assert cluster.node_ttl_s == 3_600.0
    bundle = TrustBundle.from_dict(founding.reply["bundle"])
    assert bundle.control == (b64decode(chain[1]),)


def test_new_cluster_stores_a_value_for_verifying_the_unlock_key(
    founder: Founder, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    (cluster,) = (
        record
        for record in create_cluster(founder, unlock_key).records
        if isinstance(record, ClusterRecord)
    )
    assert cluster.unlock_verifier.reveal() == unlock_verifier(unlock_key)


def test_new_cluster_records_the_id_and_certificate_serial_of_its_first_manager(
    founder: Founder, unlock_key: UnlockKey
):
    founding = create_cluster(founder, unlock_key)
    (manager,) = (record for record in founding.records if isinstance(record, ManagerRecord))
    assert manager.id == founding.contents.manager_id
    leaf = x509.load_pem_x509_certificates(founding.contents.tls_certificate_chain)[0]
    assert manager.serials == (format(leaf.serial_number, "x"),)
    assert not founding.contents.pending


def test_repr_of_new_cluster_shows_no_private_key(founder: Founder, unlock_key: UnlockKey) -> None:
    founding = create_cluster(founder, unlock_key)
    shown = repr(founding) + repr(founding.contents) + repr(founding.keyring)
    secrets = [founding.contents.root_key.reveal(), founding.contents.tls_key.reveal()]
    secrets += [
        record.private_key.reveal()
        for record in founding.records
        if isinstance(record, AuthorityRecord)
    ]
    for secret in secrets:
        assert repr(secret)[2:-1] not in shown


def test_two_new_clusters_have_different_root_keys_and_ids(
    founder: Founder, unlock_key: UnlockKey
) -> None:
    first, other = create_cluster(founder, unlock_key), create_cluster(founder, unlock_key)
    assert first.contents.root_key != other.contents.root_key
    assert first.reply["cluster_id"] != other.reply["cluster_id"]


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"trust_domain": "NOT ONE"}, InvalidRequest),
        ({"operator": "a/b"}, InvalidName),
        ({"csr": b""}, InvalidRequest),
    ],
)
def test_init_refuses_invalid_trust_domain_operator_or_csr(
    founder: Founder,
    unlock_key: UnlockKey,
    changes: dict[str, object],
    error: type[Exception],
) -> None:
    with pytest.raises(error):
        create_cluster(founder, unlock_key, **changes)


def test_intermediate_ca_for_services_also_gets_a_self_signed_certificate(
    founder: Founder, unlock_key: UnlockKey
) -> None:
    founding = create_cluster(founder, unlock_key, service_ttl_s=60.0)
    (cluster,) = (record for record in founding.records if isinstance(record, ClusterRecord))
    assert cluster.service_ttl_s == 60.0
    authorities = [record for record in founding.records if isinstance(record, AuthorityRecord)]
    assert {authority.role for authority in authorities if authority.anchor} == {"workload"}
    (workload,) = (authority for authority in authorities if authority.role == "workload")
    anchor = x509.load_der_x509_certificate(workload.anchor)
    intermediate = x509.load_der_x509_certificate(workload.certificate)
    assert anchor.subject == intermediate.subject
    assert anchor.public_key() == intermediate.public_key()
    assert anchor.issuer == anchor.subject != intermediate.issuer


@pytest.mark.parametrize("ttl_s", [0.0, 19.9, 7 * 86_400.0 + 1, float("nan")])
def test_init_refuses_service_certificate_ttl_out_of_range(
    founder: Founder, unlock_key: UnlockKey, ttl_s: float
) -> None:
    with pytest.raises(InvalidRequest):
        create_cluster(founder, unlock_key, service_ttl_s=ttl_s)
