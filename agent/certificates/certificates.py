"""Requests, checks and renews the certificates of the services on this node.

`Certificates` has the schedule and the keys. A key is generated here, stays in memory until its
certificate arrives, and then exists only in the service's tmpfs: it is never sent, saved to disk or
reused. A request without an answer is repeated with the same key. Times are CLOCK_BOOTTIME seconds,
and a certificate's life counts from the sending of its request, so a changed date has no effect,
except that a certificate that begins in the future, because a clock was ahead, is replaced early.

Nothing here reads a clock or does any IO. Source:
docs/design/adr/0007-ca-and-join-tokens.md#how-a-certificate-is-issued.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.pki.csr import check_received, key_to_pem, make_csr, new_key
from strongroom.cluster.pki.renewal import EARLIEST, LATEST
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes

CertificateFiles = Mapping[str, SecretBytes]
"""One service's certificate files by target: chain, private key and trust anchors, all PEM."""

ANSWER_LIMIT_S: Final = 5.0
LEAST_LIFE_S: Final = 1.0
"""The minimum time between renewals for one service, for any life that a manager sends."""
SPREAD_S: Final = 5.0
"""Within this time a node renews early, so that all nodes do not ask at the same moment."""
FAULT_AFTER: Final = 2
"""Consecutive failures before a service's certificate is reported as faulty."""
_FIRST_RETRY_S: Final = 1.0
_LAST_RETRY_S: Final = 60.0
_DOUBLINGS: Final = 10
_FIRST_EARLY_S: Final = 60.0
"""The pause after the first early replacement. It doubles, because this node's clock may be the one
that is wrong: then every certificate begins in the future."""


@dataclass(slots=True)
class _Renewal:
    """The state of one service's next certificate."""

    name: str
    due_s: float
    key: ec.EllipticCurvePrivateKey | None = field(default=None, repr=False)
    asked_s: float | None = None
    failures: int = 0
    reason: str = ""
    begins: datetime | None = None
    """When the installed certificate becomes valid."""
    early: int = 0
    """How many certificates in a row began in the future."""
    next_early_s: float = 0.0


class Certificates:
    """The schedule of one node. `draw` returns jitter in [0, 1]."""

    def __init__(self, trust_domain: str, draw: Callable[[], float]) -> None:
        self._trust_domain = trust_domain
        self._draw = draw
        self._renewals: dict[str, _Renewal] = {}

    def follow(self, services: Iterable[wire.ServiceAssignment], now_s: float) -> None:
        """Manage the certificates of exactly these services; a new one is due at once."""
        wanted = {service.service_id: service.name for service in services if service.certificate}
        for gone in self._renewals.keys() - wanted.keys():
            del self._renewals[gone]
        for service_id, name in wanted.items():
            self._renewals.setdefault(service_id, _Renewal(name, now_s))

    def resume(self, service: wire.ServiceAssignment, begins: datetime, due_s: float) -> None:
        """Manage a certificate that an earlier agent installed, instead of replacing it at once."""
        self._renewals[service.service_id] = _Renewal(service.name, due_s, begins=begins)

    def replace_early(self, now: datetime, now_s: float) -> None:
        """Make those certificates due that are not valid yet. `now`: the calendar's time."""
        for renewal in self._renewals.values():
            if renewal.begins is None or renewal.begins <= now:
                renewal.early = 0
            elif renewal.asked_s is None and now_s >= renewal.next_early_s:
                renewal.next_early_s = now_s + _FIRST_EARLY_S * 2.0**renewal.early
                renewal.early = min(renewal.early + 1, _DOUBLINGS)
                renewal.due_s = min(renewal.due_s, now_s)

    def renew_early(self, service_ids: Iterable[str], now_s: float) -> None:
        """Make these certificates due within `SPREAD_S`, unless a request is under way."""
        for service_id in service_ids:
            renewal = self._renewals.get(service_id)
            if renewal is not None and renewal.asked_s is None:
                renewal.due_s = min(renewal.due_s, now_s + self._draw() * SPREAD_S)

    def due(self, now_s: float) -> list[wire.ServiceSigningRequest]:
        """Return the requests to send now. The caller must send them.

        An earlier request without an answer counts as a failure.
        """
        requests = []
        for service_id, renewal in self._renewals.items():
            if now_s < renewal.due_s:
                continue
            if renewal.asked_s is not None:
                renewal.failures += 1
                renewal.reason = "no manager answers"
            renewal.key = renewal.key or new_key()
            renewal.asked_s = now_s
            renewal.due_s = now_s + ANSWER_LIMIT_S + self._pause_s(renewal.failures)
            requests.append(wire.ServiceSigningRequest(service_id, make_csr(renewal.key)))
        return requests

    def accept(self, message: wire.ServiceCertificate, now_s: float) -> CertificateFiles | None:
        """Return a service's new certificate files, or None if there was no request.

        Raises PermissionDenied or MalformedMessage unless the certificate is for the requested key,
        chains to one of its anchors, and names this service in the node's trust domain.
        """
        renewal = self._renewals.get(message.service_id)
        if renewal is None or renewal.key is None or renewal.asked_s is None:
            return None
        key_pem = key_to_pem(renewal.key)
        leaf = check_received(message.chain, key_pem, message.anchors)
        if leaf.identity != SpiffeId(self._trust_domain, Kind.SERVICE, renewal.name):
            raise PermissionDenied("the certificate received names another service")
        share = EARLIEST + (LATEST - EARLIEST) * min(max(self._draw(), 0.0), 1.0)
        renewal.due_s = max(renewal.asked_s + share * message.life_s, now_s + LEAST_LIFE_S)
        renewal.begins = leaf.not_before
        renewal.key, renewal.asked_s, renewal.failures, renewal.reason = None, None, 0, ""
        contents = (_pem(message.chain), key_pem, _pem(message.anchors))
        return dict(zip(wire.CERTIFICATE_TARGETS, map(SecretBytes, contents), strict=True))

    def failed(self, service_id: str, reason: str, now_s: float) -> None:
        """Record that a request was refused, or that its certificate could not be installed."""
        renewal = self._renewals.get(service_id)
        if renewal is not None:
            renewal.asked_s = None
            renewal.failures += 1
            renewal.reason = reason
            renewal.due_s = now_s + self._pause_s(renewal.failures)

    def fault_of(self, service_id: str) -> str:
        """Return why a service gets no certificate; empty if there is no fault."""
        renewal = self._renewals.get(service_id)
        if renewal is None or renewal.failures < FAULT_AFTER:
            return ""
        return f"no certificate for service {renewal.name}: {renewal.reason}; the agent asks again"

    def _pause_s(self, failures: int) -> float:
        if failures == 0:
            return 0.0
        pause_s = min(_LAST_RETRY_S, _FIRST_RETRY_S * 2.0 ** min(failures - 1, _DOUBLINGS))
        return pause_s * (1 + self._draw()) / 2


def _pem(certificates: Iterable[bytes]) -> bytes:
    loaded = (x509.load_der_x509_certificate(der) for der in certificates)
    return b"".join(one.public_bytes(Encoding.PEM) for one in loaded)


class StagedCertificates:
    """Certificate files that are not in a mount yet, by service id.

    After publication they exist only in the mount, and are read from there when the service's other
    files change.
    """

    def __init__(self) -> None:
        self._sets: dict[str, CertificateFiles] = {}

    def __contains__(self, service_id: str) -> bool:
        return service_id in self._sets

    def stage(self, service_id: str, files: CertificateFiles) -> None:
        """Keep a service's files until they are published; older ones are wiped."""
        self.settle(service_id)
        self._sets[service_id] = files

    def get(self, service_id: str) -> CertificateFiles | None:
        """Return a service's staged files, or None."""
        return self._sets.get(service_id)

    def settle(self, service_id: str) -> None:
        """Wipe a service's staged files, after publication or removal of the service."""
        wipe(self._sets.pop(service_id, {}))

    def keep_only(self, service_ids: Collection[str]) -> None:
        """Wipe the staged files of all other services."""
        for service_id in self._sets.keys() - service_ids:
            self.settle(service_id)


def wipe(files: CertificateFiles) -> None:
    """Overwrite certificate files in memory."""
    for content in files.values():
        content.wipe()
