"""Checks certificate expiry and the managers' clocks, for `strongroom doctor`.

The checks run in an unlocked manager, because they read the store's records. They also connect to
each manager's join port, to get that manager's certificate and current time. No private key is
used.
"""

import asyncio
import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Final

from cryptography import x509

from strongroom.cluster.control.issuing import authority_ends, trust_bundle
from strongroom.cluster.host.checks import Check, Strength
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.addresses import JOIN_PORT, Address, is_own_host
from strongroom.cluster.protocol.errors import ClusterError, Unavailable
from strongroom.cluster.protocol.https_client import Deadline, cause_of, connect_any, request
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.members import OperatorRole
from strongroom.cluster.store.view import View

ASK_S: Final = 5.0
DATE_STEP_S: Final = 2.0
"""How far an HTTP Date header can lag behind the server's clock.

The header is rounded down to whole seconds, and is updated only once a second.
"""
WRONG_CLOCK_S: Final = 60.0
"""The clock difference above which one manager rejects another's new certificates."""
DAY_S: Final = 86_400.0
SOON_S: Final = 7 * DAY_S
AUTHORITY_SOON_S: Final = 90 * DAY_S
OVERDUE: Final = "it should have been renewed by now"
REPLACE_ROOT: Final = "replace the root before then with `strongroom ca rotate root`"


@dataclass(frozen=True, slots=True)
class MemberChecks:
    """Checks the cluster's certificates and clocks from one manager."""

    view: View
    trust_domain: str
    clock: Clock
    manager_id: str
    """The manager that runs the checks."""

    async def run(self) -> list[Check]:
        """Run all certificate and clock checks, and return the results.

        The managers are queried in parallel, with a timeout of `ASK_S` seconds.
        """
        now_s = self.clock.now_s()
        context = client_context(trust_bundle(self.view).control)
        managers = sorted(
            (
                s.record
                for s in self.view.managers.values()
                if s.record.state is ManagerState.ACTIVE
            ),
            key=lambda record: record.name,
        )
        results = await asyncio.gather(
            *(asyncio.to_thread(self._check_manager, manager, context) for manager in managers)
        )
        return [
            *self._check_recorded_expiries(now_s),
            *(check for checks in results for check in checks),
        ]

    def _check_recorded_expiries(self, now_s: float) -> Iterator[Check]:
        authorities = authority_ends(self.view)
        for role, ends in authorities:
            # No renewal takes an authority beyond the end of the root.
            advice = REPLACE_ROOT if ("root", ends) in authorities else OVERDUE
            yield expiry_check(f"{role} authority", ends, now_s, AUTHORITY_SOON_S, advice)
        operators = [s.record for s in self.view.operators.values() if s.record.removed_at is None]
        admins = [operator for operator in operators if operator.role is OperatorRole.ADMIN]
        if not any(admin.not_after > now_s for admin in admins):
            yield Check(
                "operators",
                Strength.WEAK,
                "no admin's certificate is valid; run `strongroom operator renew NAME` here",
            )
        nodes = [s.record for s in self.view.nodes.values() if s.record.revoked_at is None]
        expired = [node.name for node in nodes if node.not_after <= now_s]
        if expired:
            yield Check(
                "nodes",
                Strength.WEAK,
                f"certificates have expired on {join_first(sorted(expired), 5)}; "
                "see docs/how-to/nodes.md#expired-certificates",
            )

    def _check_manager(self, manager: ManagerRecord, context: ssl.SSLContext) -> list[Check]:
        """Check the certificate and the clock of one manager. Blocking."""
        name = f"manager {manager.name}"
        try:
            ends = self._certificate_end(manager, context)
            before_s = self.clock.now_s()
            response = request(
                [manager.join_address], "GET", "/healthz", context=context,
                trust_domain=self.trust_domain, timeout_s=ASK_S, monotonic_s=self.clock.monotonic_s,
            )  # fmt: skip
            after_s = self.clock.now_s()
        except (ClusterError, OSError) as error:
            why = error.message if isinstance(error, ClusterError) else type(error).__name__
            if isinstance(error, Unavailable) and manager.id == self.manager_id:
                why = f"{cause_of(error)}; {_advise_on_own_address(manager.join_address)}"
            return [Check(name, Strength.INSECURE, f"does not answer: {why}")]
        certificate = expiry_check(f"{name} certificate", ends, after_s, SOON_S)
        skew_s = self.clock.skew_s()  # the machines' clocks are compared
        clock = clock_check(f"{name} clock", response.headers, before_s + skew_s, after_s + skew_s)
        return [certificate, clock]

    def _certificate_end(self, manager: ManagerRecord, context: ssl.SSLContext) -> datetime:
        wait = Deadline(ASK_S, self.clock.monotonic_s)
        connection, _ = connect_any([manager.join_address], context, self.trust_domain, wait)
        with connection:
            shown = connection.getpeercert(binary_form=True)  # type: ignore[attr-defined]  # a TLS socket: a context was given
        return x509.load_der_x509_certificate(shown).not_valid_after_utc


def _advise_on_own_address(join_address: str) -> str:
    """Return advice for a manager that cannot connect to its own `join_address`.

    This call can block, because it looks up whether the address belongs to this machine.
    """
    host = Address.parse(join_address, JOIN_PORT).host
    if is_own_host(host):
        return "check the firewall, and the setting `join_listen`"
    return (
        f"it advertises {host}, which is not an address of this machine; unless that is forwarded "
        "here, run `sudo strongroom setup --advertise NEW` (without setup: start the manager with "
        "the new --advertise)"
    )


def expiry_check(
    name: str, ends: datetime, now_s: float, soon_s: float, advice: str = OVERDUE
) -> Check:
    """Check whether a certificate has expired, or will expire within `soon_s` seconds.

    `name` is the title of the check, and `ends` is the expiry time. `advice` is shown if the
    certificate expires soon.
    """
    left_s = ends.timestamp() - now_s
    if left_s <= 0:
        return Check(name, Strength.INSECURE, f"expired on {ends:%Y-%m-%d}")
    days = int(left_s // DAY_S)
    if left_s <= soon_s:
        return Check(name, Strength.WEAK, f"{days} days left: {advice}")
    return Check(name, Strength.SECURE, f"{days} days left")


def clock_check(name: str, headers: Mapping[str, str], before_s: float, after_s: float) -> Check:
    """Compare another manager's clock with ours, using the Date header of its response.

    The request was sent at `before_s`, and the response arrived at `after_s`, both by our clock.
    """
    try:
        remote_s = parsedate_to_datetime(headers["date"]).timestamp()
    except KeyError, ValueError:
        return Check(name, Strength.WEAK, "the answer contains no time")
    # The remote time was up to `DATE_STEP_S` later than the header says.
    difference_s = max(remote_s - after_s, before_s - (remote_s + DATE_STEP_S), 0.0)
    if difference_s == 0:
        return Check(name, Strength.SECURE, "agrees with this manager's")
    side = "ahead of" if remote_s > after_s else "behind"
    strength = Strength.INSECURE if difference_s > WRONG_CLOCK_S else Strength.WEAK
    detail = f"at least {difference_s:.0f} s {side} this manager's; run chrony or timesyncd on both"
    return Check(name, strength, detail)
