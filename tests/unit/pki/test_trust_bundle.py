"""Tests that a trust bundle is accepted only if the pinned root CA has signed all its CAs."""

import json

import msgspec
import pytest

from strongroom.cluster.pki.trust_bundle import CERTIFICATES_LIMIT, TrustBundle
from strongroom.cluster.protocol.errors import MalformedMessage, PermissionDenied
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture(scope="module")
def other_cluster() -> ClusterAuthority:
    return ClusterAuthority()


def test_trust_bundle_verifies_against_the_digest_of_its_own_root_ca(cluster: ClusterAuthority):
    bundle = cluster.bundle()
    bundle.verify(bundle.root_digest())


def test_bundle_round_trips_through_json(cluster: ClusterAuthority) -> None:
    text = json.dumps(msgspec.to_builtins(cluster.bundle()))
    assert TrustBundle.from_dict(json.loads(text)) == cluster.bundle()


def test_another_clusters_bundle_is_refused(
    cluster: ClusterAuthority, other_cluster: ClusterAuthority
) -> None:
    with pytest.raises(PermissionDenied, match="do not join"):
        other_cluster.bundle().verify(cluster.bundle().root_digest())


@pytest.mark.parametrize("field", ["control", "workload"])
def test_ca_not_signed_by_the_trusted_root_ca_is_refused(
    cluster: ClusterAuthority, other_cluster: ClusterAuthority, field: str
) -> None:
    """An attacker may add their own CAs to a bundle that also contains the genuine root CA. Finding
    that root is therefore not enough: the intermediate CAs must be signed by it.
    """
    bundle = cluster.bundle()
    foreign: tuple[bytes, ...] = getattr(other_cluster.bundle(), field)
    smuggled = msgspec.structs.replace(
        bundle,
        roots=(*bundle.roots, other_cluster.root_der),
        **{field: (*getattr(bundle, field), *foreign)},
    )
    with pytest.raises(PermissionDenied, match="not signed"):
        smuggled.verify(bundle.root_digest())


def test_leaf_certificate_listed_as_ca_is_refused(cluster: ClusterAuthority) -> None:
    leaf = cluster.issue(Kind.NODE, authority=cluster.root).der
    bundle = msgspec.structs.replace(cluster.bundle(), control=(leaf,))
    with pytest.raises(PermissionDenied, match="not an authority"):
        bundle.verify(bundle.root_digest())


def test_trust_bundle_without_a_control_plane_ca_is_refused(cluster: ClusterAuthority) -> None:
    bundle = msgspec.structs.replace(cluster.bundle(), control=())
    with pytest.raises(PermissionDenied):
        bundle.verify(bundle.root_digest())


@pytest.mark.parametrize(
    "change",
    [
        {"roots": []},
        {"roots": "x"},
        {"roots": ["no base64!"]},
        {"format": 2},
        {"control": ["AAAA"] * (CERTIFICATES_LIMIT + 1)},
    ],
    ids=str,
)
def test_malformed_bundle_is_refused(cluster: ClusterAuthority, change: dict[str, object]) -> None:
    with pytest.raises(MalformedMessage):
        TrustBundle.from_dict({**msgspec.to_builtins(cluster.bundle()), **change})


def test_bundle_with_malformed_certificate_is_refused(cluster: ClusterAuthority) -> None:
    bundle = msgspec.structs.replace(cluster.bundle(), control=(b"\x30\x00",))
    with pytest.raises(MalformedMessage):
        bundle.verify(bundle.root_digest())
