"""Requests, checks and renews the certificates of the services on this node.

`Certificates` has the schedule and the keys. A key is generated here, stays in memory until its
certificate arrives, and then exists only in the service's tmpfs: it is never sent, saved to disk or
reused. A request without a response is repeated with the same key. Times are CLOCK_BOOTTIME
seconds, and a certificate's life counts from the sending of its request, so the regular renewal is
on time whatever this node's calendar says.

Applications judge by the calendar, though, and a paused virtual machine does not count its pause.
So a certificate is also replaced when the calendar says that it is overdue, or has not begun. And a
request insists on a certificate that fits the calendar, unless that seems to be wrong (`_Demand`).

Nothing here reads a clock or does any IO. Source:
docs/design/adr/0007-ca-and-join-tokens.md#how-a-certificate-is-issued.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.certificates.clock_dispute import LONGEST_PAUSE_S, ClockDispute, lengthen
from strongroom.cluster.pki.csr import check_received, key_to_pem, make_csr, new_key
from strongroom.cluster.pki.renewal import EARLIEST, LATEST
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.certificate_dates import describe_dates
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes

CertificateFiles = Mapping[str, SecretBytes]
"""One service's certificate files by target: chain, private key and trust anchors, all PEM."""

RESPONSE_TIMEOUT_S: Final = 5.0
LEAST_LIFE_S: Final = 1.0
"""The minimum time between a service's renewals, however short its certificate's lifetime."""
SPREAD_S: Final = 5.0
"""The period over which early renewals are spread, so that nodes do not all ask at once."""
FAULT_AFTER: Final = 2
"""Consecutive failures before a service's certificate is reported as faulty."""
_FIRST_RETRY_S: Final = 1.0
_LAST_RETRY_S: Final = 60.0
_DOUBLINGS: Final = 10
_URGENT_RETRY_S: Final = 4.0
"""The longest pause between retries while a certificate is overdue or not valid."""
_CLOCK_RETRY_S: Final = 8.0
"""The longest pause after a refusal for differing clocks. Such a refusal costs no write."""
_OVERDUE: Final = 0.85
"""The fraction of its lifetime after which a certificate has missed its regular renewal."""
_JUMP_S: Final = 30.0
"""How far the wall clock must move against the time since boot to count as reset."""
OTHER_TIME: Final = "the manager's clock differs from this machine's"


class _Demand(IntEnum):
    """How well a new certificate's dates must fit this node's wall clock."""

    ANY = 0
    VALID = 1
    YOUNG = 2
    """Valid, and not due for renewal yet."""


_ASKED_SHARES: Final = {_Demand.VALID: LATEST, _Demand.YOUNG: 0.35}
"""For each demand, the fraction of a requested certificate's lifetime that may be over.

The node accepts more than it requests, which leaves time for the response.
"""


class WrongDates(Exception):  # noqa: N818  # names what went wrong
    """The dates of a certificate from a manager do not fit this node's clock."""


class Dates(NamedTuple):
    """A certificate's validity period in Unix seconds, and its lifetime since it was issued."""

    begins: float
    ends: float
    life_s: float
    issued_s: float
    """When it was issued, as the time since boot."""

    def fit(self, date: float, share: float = 1.0) -> bool:
        """Return whether the certificate is valid at `date`, within `share` of its lifetime."""
        return self.begins <= date < self.ends - (1 - share) * self.life_s

    def describe_problem(self, date: float) -> str:
        """Return why the certificate is overdue or not valid at `date`, or ""."""
        if self.fit(date):
            return "" if self.fit(date, _OVERDUE) else "is overdue for renewal"
        return "is not valid yet" if date < self.begins else "has expired"


@dataclass(slots=True)
class _Renewal:
    """The state of one service's next certificate."""

    name: str
    due_s: float
    """When the regular renewal is due, or the one that a manager asks for."""
    installed: Dates | None = None
    replaced: Dates | None = None
    """The previous certificate, which stays in use if the new one cannot be written."""
    problem: str = ""
    """Why the installed certificate is overdue or not valid; empty if it is neither."""
    key: ec.EllipticCurvePrivateKey | None = field(default=None, repr=False)
    asked_s: float | None = None
    demand: _Demand = _Demand.ANY
    """What the last request demanded of the certificate's dates."""
    failures: int = 0
    reason: str = ""
    retry_s: float = 0.0
    """No request is sent before this time."""
    unmet: _Demand = _Demand.YOUNG
    insist_again_s: float = 0.0
    """The earliest time for another request whose demand is as strict as `unmet`."""
    clock_pause_s: float = 0.0


class Certificates:
    """Schedules the certificate requests of a node's services. `draw` returns jitter in [0, 1]."""

    def __init__(self, trust_domain: str, draw: Callable[[], float]) -> None:
        self._trust_domain = trust_domain
        self._draw = draw
        self._renewals: dict[str, _Renewal] = {}
        self.dispute = ClockDispute()
        self._date = self._boot_date = 0.0
        """The wall-clock times of the last `check_dates` and of the boot; 0 until it is called."""

    def follow(self, services: Iterable[wire.ServiceAssignment], now_s: float) -> None:
        """Manage the certificates of exactly these services; a new one is due at once."""
        wanted = {service.service_id: service.name for service in services if service.certificate}
        for gone in self._renewals.keys() - wanted.keys():
            del self._renewals[gone]
        for service_id, name in wanted.items():
            self._renewals.setdefault(service_id, _Renewal(name, now_s))

    def resume(self, service: wire.ServiceAssignment, installed: Dates, due_s: float) -> None:
        """Manage a certificate that an earlier agent installed."""
        self._renewals[service.service_id] = _Renewal(service.name, due_s, installed)

    def list_installed(self) -> dict[str, Dates]:
        """Return the dates of the installed certificates, by service id."""
        renewals = self._renewals.items()
        return {key: renewal.installed for key, renewal in renewals if renewal.installed}

    def check_dates(self, date: float, now_s: float) -> list[str]:
        """Compare the certificates with the calendar's `date`, in Unix seconds.

        Returns the ids of the services whose certificate has another problem now, or none any more.
        """
        if abs(date - now_s - self._boot_date) > _JUMP_S:
            self.dispute.end()
            self.end_pauses()
        self._date, self._boot_date = date, date - now_s
        changed = []
        for service_id, renewal in self._renewals.items():
            problem = renewal.installed.describe_problem(date) if renewal.installed else ""
            if problem != renewal.problem:
                if not problem and now_s < renewal.due_s:  # no request is needed any more
                    renewal.failures = 0
                renewal.problem = problem
                renewal.retry_s = min(renewal.retry_s, now_s + RESPONSE_TIMEOUT_S)
                changed.append(service_id)
        return changed

    def end_pauses(self) -> None:
        """Allow failed requests to be retried at once, after the manager or the date changed."""
        for renewal in self._renewals.values():
            renewal.insist_again_s = 0.0
            if renewal.asked_s is None:
                renewal.retry_s = 0.0

    def renew_early(self, service_ids: Iterable[str], now_s: float) -> None:
        """Make these certificates due within `SPREAD_S`."""
        for service_id in service_ids:
            renewal = self._renewals.get(service_id)
            if renewal is not None:
                renewal.due_s = min(renewal.due_s, now_s + self._draw() * SPREAD_S)

    def due(self, now_s: float) -> list[wire.ServiceSigningRequest]:
        """Return the requests to send now. The caller must send them.

        An earlier request without a response counts as a failure.
        """
        requests = []
        for service_id, renewal in self._renewals.items():
            if now_s < renewal.retry_s or (now_s < renewal.due_s and not renewal.problem):
                continue
            demand = self._choose_demand(renewal, now_s)
            if demand >= renewal.unmet and now_s < renewal.insist_again_s:
                continue
            if renewal.asked_s is not None:
                renewal.failures += 1
                renewal.reason = "no manager answers"
            renewal.key = renewal.key or new_key()
            renewal.asked_s, renewal.demand = now_s, demand
            renewal.retry_s = now_s + RESPONSE_TIMEOUT_S + self._pause_s(renewal)
            fit = (self._date, _ASKED_SHARES[demand]) if demand else None
            requests.append(wire.ServiceSigningRequest(service_id, make_csr(renewal.key), fit))
        return requests

    def _choose_demand(self, renewal: _Renewal, now_s: float) -> _Demand:
        """Return how well the next certificate must fit the calendar.

        If this node's clock is the wrong one, none fits, and peers on other nodes still need the
        regular renewals. But a valid certificate goes only if there is evidence against this clock.
        """
        if now_s < renewal.due_s or not self.dispute.has_searched(now_s):
            return _Demand.YOUNG if self._date else _Demand.ANY
        installed = renewal.installed
        if installed is None or not installed.fit(self._date):
            return _Demand.ANY
        # The manager that issued it is a witness too: this is its time now, if it was not set.
        issuers_date = installed.ends - installed.life_s + now_s - installed.issued_s
        is_behind = self._date < issuers_date - _JUMP_S
        return _Demand.ANY if is_behind or self.dispute.is_outvoted else _Demand.VALID

    def accept(self, message: wire.ServiceCertificate, now_s: float) -> CertificateFiles | None:
        """Return a service's new certificate files, or None if there was no request.

        Raises PermissionDenied or MalformedMessage unless the certificate is for the requested key,
        chains to one of its anchors, and names this service in the node's trust domain. Raises
        WrongDates if it does not fit although the request insisted, as older managers ignore that.
        """
        renewal = self._renewals.get(message.service_id)
        if renewal is None or renewal.key is None or renewal.asked_s is None:
            return None
        key_pem = key_to_pem(renewal.key)
        leaf = check_received(message.chain, key_pem, message.anchors)
        if leaf.identity != SpiffeId(self._trust_domain, Kind.SERVICE, renewal.name):
            raise PermissionDenied("the certificate received names another service")
        begins, ends = leaf.not_before.timestamp(), leaf.not_after.timestamp()
        dates = Dates(begins, ends, message.life_s, renewal.asked_s)
        if dates.fit(self._date, EARLIEST):
            self.dispute.end()
            renewal.clock_pause_s = renewal.insist_again_s = 0.0
        elif renewal.demand > (_Demand.VALID if dates.fit(self._date) else _Demand.ANY):
            raise WrongDates(describe_dates(begins, ends, self._date))
        share = EARLIEST + (LATEST - EARLIEST) * min(max(self._draw(), 0.0), 1.0)
        renewal.due_s = renewal.asked_s + share * message.life_s
        renewal.retry_s = now_s + LEAST_LIFE_S
        renewal.replaced, renewal.installed = renewal.installed, dates
        renewal.problem = ""
        renewal.key, renewal.asked_s, renewal.failures, renewal.reason = None, None, 0, ""
        contents = (_pem(message.chain), key_pem, _pem(message.anchors))
        return dict(zip(wire.CERTIFICATE_TARGETS, map(SecretBytes, contents), strict=True))

    def declined(self, service_id: str, now_s: float, *, was_issued: bool) -> None:
        """Record that a manager cannot issue a certificate that fits this node's clock.

        One that `was_issued` has cost an audit entry, and counts against the manager's limit.
        """
        if (renewal := self._renewals.get(service_id)) is not None:
            longest_s = LONGEST_PAUSE_S if was_issued else _CLOCK_RETRY_S
            renewal.clock_pause_s = lengthen(renewal.clock_pause_s, longest_s)
            renewal.unmet, renewal.insist_again_s = renewal.demand, now_s + renewal.clock_pause_s
            renewal.asked_s, renewal.retry_s, renewal.reason = None, now_s, OTHER_TIME

    def not_installed(self, service_id: str, now_s: float) -> None:
        """Record that the mount still has the certificate from before the last `accept`."""
        renewal = self._renewals[service_id]
        renewal.installed, renewal.due_s = renewal.replaced, now_s

    def failed(self, service_id: str, reason: str, now_s: float) -> None:
        """Record that a request was refused, or that its certificate could not be installed."""
        renewal = self._renewals.get(service_id)
        if renewal is not None:
            renewal.asked_s = None
            renewal.failures += 1
            renewal.reason = reason
            renewal.retry_s = now_s + self._pause_s(renewal)

    def fault_of(self, service_id: str) -> str:
        """Return why a service gets no certificate; empty if there is no fault."""
        renewal = self._renewals.get(service_id)
        if renewal is None or (renewal.failures < FAULT_AFTER and not renewal.problem):
            return ""
        reason = renewal.reason or "no manager has sent a new one"
        if renewal.problem and (installed := renewal.installed):
            dates = describe_dates(installed.begins, installed.ends, self._date)
            reason = f"{reason}; the present certificate {renewal.problem} ({dates})"
        return f"no certificate for service {renewal.name}: {reason}; the agent asks again"

    def _pause_s(self, renewal: _Renewal) -> float:
        if renewal.failures == 0:
            return 0.0
        longest_s = _URGENT_RETRY_S if renewal.problem else _LAST_RETRY_S
        pause_s = min(longest_s, _FIRST_RETRY_S * 2.0 ** min(renewal.failures - 1, _DOUBLINGS))
        return pause_s * (1 + self._draw()) / 2


def _pem(certificates: Iterable[bytes]) -> bytes:
    loaded = (x509.load_der_x509_certificate(der) for der in certificates)
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in loaded)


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
        self.discard(service_id)
        self._sets[service_id] = files

    def get(self, service_id: str) -> CertificateFiles | None:
        """Return a service's staged files, or None."""
        return self._sets.get(service_id)

    def discard(self, service_id: str) -> None:
        """Wipe a service's staged files, after publication or removal of the service."""
        wipe(self._sets.pop(service_id, {}))

    def keep_only(self, service_ids: Collection[str]) -> None:
        """Wipe the staged files of all other services."""
        for service_id in self._sets.keys() - service_ids:
            self.discard(service_id)


def wipe(files: CertificateFiles) -> None:
    """Overwrite certificate files in memory."""
    for content in files.values():
        content.wipe()
