"""The names in certificates, and the check that a server is a manager.

Each certificate names its owner by a *SPIFFE id*, a URI of three parts. The first, the *trust
domain*, is the name of the cluster:

    spiffe://example.org/node/<id>        spiffe://example.org/operator/alice

TLS proves only that the control authority signed a certificate, and every node has such a one. So a
client also checks that the server's id is that of a manager.

Every command loads this module, so it uses named tuples: `dataclasses` is slow to import. Source:
the SPIFFE ID standard, section 2; the X.509-SVID standard, section 5.2; ADR 0007.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple, Self

from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied


class Kind(StrEnum):
    """The first path segment of a SPIFFE id."""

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
    """An identity: trust domain, kind and subject (an id for managers and nodes, else a name)."""

    __slots__ = ()

    def __new__(cls, trust_domain: str, kind: Kind, subject: str) -> Self:
        """Check the parts; raise InvalidRequest for an invalid one."""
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
    def parse(cls, uri: str) -> "SpiffeId":
        """Return the identity in `uri`, or raise InvalidRequest.

        Nothing is normalised: only the exact form is accepted. Path normalisation allowed
        impersonation in another implementation.
        """
        match uri.split("/"):
            case ["spiffe:", "", trust_domain, kind, subject] if kind in set(Kind):
                return cls(trust_domain, Kind(kind), subject)
            case _:
                raise InvalidRequest("not a SPIFFE id of this cluster")


class Caller(NamedTuple):
    """An authenticated peer, as its certificate proves it; its rights come from its record."""

    identity: SpiffeId
    serial: int
    fingerprint: str
    """SHA-256 of the certificate, hex; selects the connections to close after a revocation."""
    not_after_s: float
    """When the certificate expires, in Unix seconds."""
    key_digest: str = ""
    """SHA-256 of the public key, hex."""
    issuer: str = ""
    """The key id of the authority that signed the certificate, hex."""


def manager_identity(certificate: Mapping[str, object] | None, trust_domain: str) -> SpiffeId:
    """Return the manager that a verified `getpeercert()` names, else raise PermissionDenied.

    `certificate` is empty if TLS did not verify it; that is refused too.
    """
    names = (certificate or {}).get("subjectAltName", ())
    uris = [name for kind, name in names if kind == "URI"] if isinstance(names, tuple) else []
    try:
        (uri,) = uris
        identity = SpiffeId.parse(uri)
    except (ValueError, InvalidRequest):
        raise PermissionDenied(
            "the server's certificate has no identity of this cluster; check the address"
        ) from None
    if identity.kind is not Kind.MANAGER or identity.trust_domain != trust_domain:
        raise PermissionDenied(
            f"the server is {identity}, not a manager of {trust_domain}; check the address"
        )
    return identity
