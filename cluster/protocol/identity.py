"""The names in certificates, and the check that a server is a manager.

Each certificate names its owner by a *SPIFFE id*, a URI of three parts. The first part, the
*trust domain*, is the name of the cluster:

    spiffe://example.org/node/<id>        spiffe://example.org/operator/alice

TLS proves only that the control authority signed a certificate, but that authority also signs
every node's certificate. So a client also checks that the server's SPIFFE id names a manager.

Every command loads this module, so it uses named tuples: `dataclasses` is slow to import. Source:
the SPIFFE ID standard, section 2; the X.509-SVID standard, section 5.2; ADR 0007.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple, Self

from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied


class Kind(StrEnum):
    """The type of a certificate's owner, which is the first path segment of its SPIFFE id."""

    MANAGER = "manager"
    NODE = "node"
    OPERATOR = "operator"
    SERVICE = "service"


_TRUST_DOMAIN = re.compile(r"[a-z0-9](?:[a-z0-9.-]{0,253}[a-z0-9])?")
_SUBJECT = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]{0,62}[a-zA-Z0-9])?")


class _Parts(NamedTuple):
    trust_domain: str
    kind: Kind
    subject: str


class SpiffeId(_Parts):
    """The identity in a certificate: `spiffe://TRUST_DOMAIN/KIND/SUBJECT`.

    For managers and nodes, `subject` is their id. For operators and services, it is their name.
    """

    __slots__ = ()

    def __new__(cls, trust_domain: str, kind: Kind, subject: str) -> Self:
        """Create a SPIFFE id; raise InvalidRequest if `trust_domain` or `subject` is invalid."""
        if _TRUST_DOMAIN.fullmatch(trust_domain) is None or ".." in trust_domain:
            raise InvalidRequest(
                "the trust domain is not valid; use lower-case letters, digits, '.' and '-'"
            )
        if _SUBJECT.fullmatch(subject) is None or ".." in subject:
            raise InvalidRequest("the subject of a SPIFFE id is not valid")
        return super().__new__(cls, trust_domain, kind, subject)

    def __str__(self) -> str:
        return f"spiffe://{self.trust_domain}/{self.kind}/{self.subject}"

    @classmethod
    def parse(cls, uri: str) -> SpiffeId:
        """Parse the SPIFFE id `uri`, or raise InvalidRequest.

        Only the exact form is accepted; paths such as `a/../b` are not normalised. Another SPIFFE
        implementation did normalise paths, and that let attackers impersonate others.
        """
        match uri.split("/"):
            case ["spiffe:", "", trust_domain, kind, subject] if kind in set(Kind):
                return cls(trust_domain, Kind(kind), subject)
            case _:
                raise InvalidRequest("not a SPIFFE id of this cluster")


class Caller(NamedTuple):
    """An authenticated client, described by the contents of its certificate.

    The client's access rights are not included. They are looked up in the store.
    """

    identity: SpiffeId
    serial: int
    fingerprint: str
    """The hex-encoded SHA-256 hash of the client's certificate.

    It is used to find the connections to close when the certificate is revoked.
    """
    not_after_s: float
    """When the certificate expires, in Unix seconds."""
    key_digest: str = ""
    """The hex-encoded SHA-256 hash of the public key in the client's certificate."""
    issuer: str = ""
    """The hex-encoded key id of the CA that signed the client's certificate."""


def manager_identity(certificate: Mapping[str, object] | None, trust_domain: str) -> SpiffeId:
    """Check that a server is a manager of `trust_domain`, and return its SPIFFE id.

    `certificate` is the result of `getpeercert()`. Raises PermissionDenied if the check fails. It
    always fails for an unverified certificate, because `getpeercert()` is then empty.
    """
    names = (certificate or {}).get("subjectAltName", ())
    uris = [name for kind, name in names if kind == "URI"] if isinstance(names, tuple) else []
    try:
        (uri,) = uris
        identity = SpiffeId.parse(uri)
    except ValueError, InvalidRequest:
        raise PermissionDenied(
            "the server's certificate has no identity of this cluster; check the address"
        ) from None
    if identity.kind is not Kind.MANAGER or identity.trust_domain != trust_domain:
        raise PermissionDenied(
            f"the server is {identity}, not a manager of {trust_domain}; check the address"
        )
    return identity
