"""Issues certificates for managers, nodes, operators and services.

This module chooses the signing CA and the certificate's lifetime, and builds the response to a join
request. It does not decide who may have a certificate; the modules `enrolment`, `operators` and
`managers` do. Source: ADR 0007.
"""

import base64
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from strongroom.cluster.control.callers import serial_text
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.pki.csr import check_csr, public_key_digest
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.api.enrolment import Bundle, Enrolment
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    AuthorityRecord,
    ClusterRecord,
    ManagerRecord,
    ManagerState,
)
from strongroom.cluster.store.view import Stored, View


@dataclass(frozen=True, slots=True)
class Request:
    """A checked certificate signing request; only its public key is used."""

    public_key: ec.EllipticCurvePublicKey
    digest: str
    """Hex SHA-256 of the public key."""

    @classmethod
    def of(cls, csr: bytes) -> Request:
        """Parse and verify a DER-encoded certificate signing request, or raise InvalidRequest."""
        public_key = check_csr(csr)
        return cls(public_key, public_key_digest(public_key))


@dataclass(frozen=True, slots=True)
class Issued:
    """A newly issued certificate, with the details to store in its owner's record."""

    chain: tuple[bytes, ...]
    """The certificate chain in DER, with the leaf first."""
    serial: str
    not_after_s: float
    signer: Stored[AuthorityRecord] = field(repr=False)
    """The record of the CA that signed the certificate.

    The transaction that registers the certificate must check that this record is unchanged.
    """
    renewed_in: str
    """The CA rotation step during which the certificate was issued, or "" outside a rotation."""


@dataclass(frozen=True, slots=True)
class Issuer:
    """Issues leaf certificates.

    The workload authority signs services' certificates, and the control authority signs all other
    certificates.
    """

    clock: Clock
    entropy: Entropy
    _authorities: dict[str, Authority] = field(default_factory=dict, repr=False, compare=False)
    """A cache of parsed CAs by record id, because parsing a private key is slow.

    Entries never go stale, because the private key in a CA's record never changes.
    """

    def node(self, view: View, node_id: str, request: Request) -> Issued:
        """Return a node's certificate."""
        cluster = get_cluster(view)
        return self._issue_leaf(view, Kind.NODE, node_id, request, cluster.node_ttl_s)

    def operator(
        self, view: View, name: str, request: Request, ttl_s: float | None = None
    ) -> Issued:
        """Return an operator's certificate. `ttl_s` overrides the cluster's default lifetime."""
        life_s = get_cluster(view).operator_ttl_s if ttl_s is None else ttl_s
        return self._issue_leaf(view, Kind.OPERATOR, name, request, life_s)

    def manager(
        self, view: View, manager_id: str, request: Request, hosts: Sequence[str]
    ) -> Issued:
        """Return a manager's certificate, also valid for `hosts` (names or IP addresses)."""
        cluster = get_cluster(view)
        return self._issue_leaf(
            view, Kind.MANAGER, manager_id, request, cluster.manager_ttl_s, hosts
        )

    def service(self, view: View, name: str, request: Request) -> Issued:
        """Return a service's certificate, which is valid for the service's own name only."""
        cluster = get_cluster(view)
        hosts = (name, f"{name}.{cluster.trust_domain}")
        return self._issue_leaf(view, Kind.SERVICE, name, request, cluster.service_ttl_s, hosts)

    def _issue_leaf(
        self,
        view: View,
        kind: Kind,
        subject: str,
        request: Request,
        ttl_s: float,
        hosts: Sequence[str] = (),
    ) -> Issued:
        role = authorities.WORKLOAD if kind is Kind.SERVICE else authorities.CONTROL
        stored = _get_active_authority(view, role)
        signer = self._authority(stored.record)
        leaf = issue_leaf(
            signer,
            request.public_key,
            SpiffeId(get_cluster(view).trust_domain, kind, subject),
            timedelta(seconds=ttl_s),
            self.clock,
            self.entropy,
            hosts,
        )
        chain = (_der(leaf), _der(signer.certificate))
        not_after_s = leaf.not_valid_after_utc.timestamp()
        serial = serial_text(leaf.serial_number)
        return Issued(chain, serial, not_after_s, stored, authorities.step_mark(view, role))

    def _authority(self, record: AuthorityRecord) -> Authority:
        found = self._authorities.get(record.id)
        if found is None:
            found = Authority.from_der(record.certificate, record.private_key)
            self._authorities[record.id] = found
        return found


def get_cluster(view: View) -> ClusterRecord:
    """Return the cluster's record. Raises Conflict before `init`."""
    stored = view.cluster.get(CLUSTER_ID)
    if stored is None:
        raise Conflict("the cluster is not initialised; run `strongroom init`")
    return stored.record


def trust_bundle(view: View) -> TrustBundle:
    """Return the trusted root, control and workload CA certificates, with active CAs first."""
    return TrustBundle(
        roots=_certificates(view, "root"),
        control=_certificates(view, "control"),
        workload=_certificates(view, "workload"),
    )


def workload_anchors(view: View) -> tuple[bytes, ...]:
    """Return the DER CA certificates with which services verify each other, active CA first."""
    anchors = (stored.record.anchor for stored in authorities.list_for_role(view, "workload"))
    return tuple(anchor for anchor in anchors if anchor)


def active_managers(view: View) -> list[ManagerRecord]:
    """Return the active managers, sorted by id."""
    records = (stored.record for stored in view.managers.values())
    return sorted((r for r in records if r.state is ManagerState.ACTIVE), key=lambda r: r.id)


def enrolment_reply(view: View, chain: Sequence[bytes]) -> Enrolment:
    """Build the response to a join request: certificate, trusted CAs and managers' addresses."""
    managers = active_managers(view)
    return {
        "trust_domain": get_cluster(view).trust_domain,
        "certificate_chain": _to_base64(chain),
        "bundle": bundle_response(trust_bundle(view)),
        "managers": [manager.api_address for manager in managers],
        "join_addresses": [manager.join_address for manager in managers],
    }


def bundle_response(bundle: TrustBundle) -> Bundle:
    """Return a trust bundle with its certificates in base64."""
    return {
        "format": bundle.format,
        "roots": _to_base64(bundle.roots),
        "control": _to_base64(bundle.control),
        "workload": _to_base64(bundle.workload),
    }


def newest_two(known: tuple[str, ...], new: str) -> tuple[str, ...]:
    """Return the serial numbers to accept after a renewal: `new`, and the one before it.

    `known` holds the numbers accepted so far, newest first. The previous certificate stays valid
    because its owner may still be using it.
    """
    return (new, *known[:1])


def _get_active_authority(view: View, role: str) -> Stored[AuthorityRecord]:
    found = authorities.list_for_role(view, role)
    if not found or not found[0].record.active:
        raise Conflict(f"the cluster has no active {role} authority; see `strongroom status`")
    return found[0]


def _certificates(view: View, role: str) -> tuple[bytes, ...]:
    return tuple(stored.record.certificate for stored in authorities.list_for_role(view, role))


def _to_base64(ders: Sequence[bytes]) -> list[str]:
    return [base64.b64encode(der).decode() for der in ders]


def authority_ends(view: View) -> list[tuple[str, datetime]]:
    """Return a (role, expiry time) pair for each active CA, with a role such as "control"."""
    return [
        (
            stored.record.role,
            x509.load_der_x509_certificate(stored.record.certificate).not_valid_after_utc,
        )
        for stored in view.authorities.values()
        if stored.record.active
    ]


def _der(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.DER)
