"""Lets a new machine verify the cluster's identity before sending its join token.

The machine trusts no authority yet, so it cannot verify a manager's certificate. It has only the
digest of the cluster's root certificate, from its join token. `ProvenCluster` takes three steps:

1. It fetches the *trust bundle* without verifying the server. The bundle is public: it has the
   certificates of the cluster's authorities, and no private key.
2. It finds the root certificate with that digest, and checks that it signed the intermediate CAs.
3. It sends the join token on a new connection, only to a manager with a certificate from those CAs.

An impostor can serve the genuine bundle, but cannot pass the third step. Operators, nodes and
joining managers all enrol in this way.

During a CA rotation, the bundle has both the old and the new CA certificate. All network calls in
this module block. Source: ADR 0007.
"""

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from strongroom.cluster.host.system_calls import require_memory_files
from strongroom.cluster.pki.csr import UNREADABLE
from strongroom.cluster.pki.tls import client_context, unverified_context
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.enrolment import read_trust_bundle
from strongroom.cluster.protocol.failover import Failover
from strongroom.cluster.protocol.https_client import request as send_request
from strongroom.cluster.protocol.responses import checked, parse

FORMAT = 1
CERTIFICATES_LIMIT = 8
"""The maximum number of certificates per type of CA in a trust bundle. A CA rotation needs two."""
TIMEOUT_S: Final = 30.0


class TrustBundle(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's CA certificates in DER. In each list, the current certificate comes first."""

    roots: tuple[bytes, ...]
    control: tuple[bytes, ...]
    workload: tuple[bytes, ...]
    format: int = FORMAT

    def root_digest(self) -> str:
        """Return the hex SHA-256 of the current root certificate (DER), as used in join tokens."""
        return hashlib.sha256(self.roots[0]).hexdigest()

    def verify(self, root_digest: str) -> None:
        """Check that the root CA with the hex digest `root_digest` signed every intermediate CA.

        Raises PermissionDenied otherwise. Any other root certificates in the bundle are ignored, so
        they cannot make another CA trusted.
        """
        pinned = [der for der in self.roots if hashlib.sha256(der).hexdigest() == root_digest]
        if not pinned:
            raise errors.PermissionDenied(
                "the cluster's root certificate is not the one in the join token; do not join, "
                "check the address and ask for a new token"
            )
        if not self.control:
            raise errors.PermissionDenied("the trust bundle has no control authority")
        root = _load(pinned[0])
        _check_signed(root, root)
        for der in (*self.control, *self.workload):
            _check_signed(_load(der), root)

    def has_signed(self, authority: bytes) -> bool:
        """Return whether the current root CA signed `authority`, a CA certificate in DER.

        The result does not depend on whether `authority` has expired or been replaced.
        """
        try:
            _check_signed(_load(authority), _load(self.roots[0]))
        except errors.PermissionDenied:
            return False
        return True

    def trust_domain(self, root_digest: str) -> str:
        """Return the trust domain from the root certificate whose digest is `root_digest`.

        The trust domain is the organization (O) in the certificate's subject. Call `verify` first.
        """
        pinned = next(der for der in self.roots if hashlib.sha256(der).hexdigest() == root_digest)
        names = _load(pinned).subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
        if len(names) != 1:
            raise errors.MalformedMessage("the cluster's root certificate has no trust domain")
        return str(names[0].value)

    @classmethod
    def from_dict(cls, data: object) -> Self:
        """Return the bundle from its JSON form, unverified, or raise MalformedMessage."""
        try:
            bundle = msgspec.convert(data, cls)
        except msgspec.ValidationError:
            raise errors.MalformedMessage("the trust bundle is malformed") from None
        lists = (bundle.roots, bundle.control, bundle.workload)
        if bundle.format != FORMAT or not bundle.roots or max(map(len, lists)) > CERTIFICATES_LIMIT:
            raise errors.MalformedMessage("the trust bundle is malformed or of a newer format")
        return bundle


def _load(der: bytes) -> x509.Certificate:
    try:
        return x509.load_der_x509_certificate(der)
    except UNREADABLE:
        raise errors.MalformedMessage("a certificate in the trust bundle cannot be read") from None


def _check_signed(certificate: x509.Certificate, root: x509.Certificate) -> None:
    """Raise PermissionDenied unless `certificate` is a CA certificate signed by `root`."""
    try:
        certificate.verify_directly_issued_by(root)
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except UNREADABLE:
        raise errors.PermissionDenied(
            "an authority in the trust bundle is not signed by its root"
        ) from None
    if not constraints.ca or not isinstance(certificate.public_key(), ec.EllipticCurvePublicKey):
        raise errors.PermissionDenied("a certificate in the trust bundle is not an authority")


@dataclass(frozen=True, slots=True)
class ProvenCluster:
    """A client for joining a cluster whose CA certificates have been verified (proven)."""

    addresses: Sequence[str]
    """The managers' join addresses (host:port), in the order in which they are tried."""
    trust_domain: str
    bundle: TrustBundle

    @classmethod
    def prove(cls, addresses: Sequence[str], root_digest: str) -> Self:
        """Download the cluster's CA certificates, and verify them against `root_digest`.

        Raises PermissionDenied if they do not match. `addresses` must use the managers' join port;
        the API port causes InvalidRequest.

        Loading a TLS key later requires in-memory files (memfd). If they are unavailable,
        InvalidRequest is raised now, before the join token is wasted.
        """
        # Every join, enrolment and sign-on begins here, so no token is spent in vain.
        require_memory_files()
        context, reached = unverified_context(), list[str]()
        try:
            response = send_request(
                addresses,
                "GET",
                read_trust_bundle.path,
                context=context,
                timeout_s=TIMEOUT_S,
                on_connect=reached.append,
            )
        except errors.Unauthenticated:
            raise errors.InvalidRequest(
                f"{addresses[0]} demands a certificate, as a manager's API does (port 7443); give "
                "the manager's join address, whose port is 7444 by default"
            ) from None
        bundle = TrustBundle.from_dict(parse(checked(response)))
        bundle.verify(root_digest)
        # The address that has responded comes first.
        order = sorted(addresses, key=lambda address: address not in reached)
        return cls(order, bundle.trust_domain(root_digest), bundle)

    def send[R](
        self,
        request: ApiRequest[R],
        headers: Mapping[str, str] | None = None,
        failover: Failover | None = None,
    ) -> R:
        """Send an enrolment request to a manager, and return the response or raise its error.

        If the manager has no quorum, the next manager is tried. After a lost response, each
        manager is asked once more. Both are safe, because managers recognize a repeated request by
        its public key.

        Pass the same `failover` to several calls to skip managers that have already failed. Then no
        manager is asked twice.
        """
        try:
            return self._send_to_each(failover or Failover(self.addresses), request, headers)
        except errors.OutcomeUnknown:
            if failover is None:
                with suppress(errors.Unavailable):
                    return self._send_to_each(Failover(self.addresses), request, headers)
            raise

    def _send_to_each[R](
        self, failover: Failover, request: ApiRequest[R], headers: Mapping[str, str] | None
    ) -> R:
        failures = list[errors.Unavailable]()
        while True:
            try:
                return self._send_once(failover, request, headers)
            except (errors.NoQuorum, errors.OutcomeUnknown) as error:
                failures.append(error)
            except errors.Unavailable:
                if failover.reached or not failures:
                    raise
            failover.move_on()
            if not failover.untried:
                # If any attempt may have taken effect, the caller has to know that.
                raise max(failures, key=lambda failure: isinstance(failure, errors.OutcomeUnknown))

    def _send_once[R](
        self, failover: Failover, request: ApiRequest[R], headers: Mapping[str, str] | None
    ) -> R:
        body = request.encode_body()
        response = send_request(
            failover.untried,
            request.method,
            request.target,
            body=None if body is None else body.reveal(),
            headers={**request.headers, **(headers or {})},
            context=client_context(self.bundle.control),
            trust_domain=self.trust_domain,
            timeout_s=TIMEOUT_S,
            on_connect=failover.note_reached,
        )
        return request.typed_response(parse(checked(response)))
