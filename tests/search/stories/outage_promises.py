"""Pure functions that check a cluster's behaviour during and after manager or node outages."""

import re
from collections.abc import Iterator
from typing import Final

from tests.search.stories.model import PLACED, Model, Observation, Violation
from tests.search.stories.recovery import Place
from tests.search.stories.recovery_promises import Contents

READS_END_S: Final = 11.0
"""The time after which a manager without a majority must refuse reads: 10 s plus a margin."""
FAILOVER_S: Final = 15.0
NOTICED_S: Final = 60.0
"""The time within which `status` must report a failed manager or node."""
_TICK_S: Final = 1.0
_WITHOUT_MAJORITY: Final = frozenset({"cut", "isolated", "stopped", "locked"})
_ALARMS: Final = "down or locked|nodes down|nothing can be changed|two agents|acknowledge"


def find_violations(model: Model, seen: Observation) -> Iterator[Violation]:
    yield from _check_interruptions(model, seen)
    yield from _check_managers(model, seen)
    yield from _check_nodes(model, seen)
    yield from _check_passwords(model, seen)
    yield from _check_holders(model, seen)
    if not (model.outages.managers or model.outages.nodes or model.recovery):
        for finding in seen.findings:
            if re.search(_ALARMS, finding):
                yield Violation("false-alarm", f"no fault lasts, and status says: {finding}")


def allow_held_files(model: Model, assigned: dict[Place, Contents]) -> dict[Place, Contents]:
    """Return the contents that each secret file is allowed to have during an outage.

    A reachable node must have the contents in `assigned`. An unreachable node must keep the files
    that it had when its outage began. It may erase only files with a lease, because those expire
    without contact to a manager.
    """
    allowed = {at: contents for at, contents in assigned.items() if at[0] not in model.away}
    for fault in model.outages.nodes.values():
        for place, content in fault.files.items():
            allowed[place] = {content}
            if _get_lease_s(model, place):
                allowed[place].add(None)
    return allowed


def _get_lease_s(model: Model, place: Place) -> float:
    service = model.services.get(place[1])
    return service.lease_s if service else 0.0


def _check_interruptions(model: Model, seen: Observation) -> Iterator[Violation]:
    for node, service, secret, _ in model.references():
        place = node, service, secret.name
        is_leased = bool(_get_lease_s(model, place))
        # A task that moves may pass through any node.
        may_move = service == PLACED and model.outages.disturbed
        if place in seen.interrupted and not may_move and node not in model.outages.disturbed:
            kind = "leased-file-wiped" if is_leased else "file-interrupted"
            detail = f"{'/'.join(place)} was gone, although {node} could reach a majority"
            yield Violation(kind, detail, is_final=True)


def _check_managers(model: Model, seen: Observation) -> Iterator[Violation]:
    for name, fault in model.outages.managers.items():
        if fault.how not in _WITHOUT_MAJORITY:
            continue
        lasted_s = seen.monotonic_s - fault.since_s
        what = f"{name} is {fault.how} for {lasted_s:.0f} s"
        if lasted_s > READS_END_S and name in seen.listing_managers:
            yield Violation("stale-read", f"{what}, and lists secrets", is_final=True)
        # An agent that has just left one manager may meet the next fault.
        newest_s = max(outage.since_s for outage in model.outages.managers.values())
        for node, manager in seen.sessions.items():
            is_late = seen.monotonic_s - newest_s > FAILOVER_S * len(model.outages.managers)
            if manager == name and is_late and node not in model.outages.disturbed:
                yield Violation("no-failover", f"{what}, and {node} has no other", is_final=True)
        if lasted_s > NOTICED_S and not any(
            f"manager {name} " in finding for finding in seen.findings
        ):
            yield Violation("outage-not-reported", f"{what}, and status does not say so")


def _check_nodes(model: Model, seen: Observation) -> Iterator[Violation]:
    for name, fault in model.outages.nodes.items():
        lasted_s = seen.monotonic_s - fault.since_s
        what = f"{name} is {fault.how} for {lasted_s:.0f} s"
        for place in fault.files if fault.how == "isolated" else ():
            if place in seen.files and 0 < _get_lease_s(model, place) < lasted_s - _TICK_S:
                detail = f"{what}, and still has {'/'.join(place)}"
                yield Violation("lease-outlived", detail, is_final=True)
        if lasted_s <= NOTICED_S or model.nodes[name].evicted:
            continue
        is_named = any("nodes down" in finding and name in finding for finding in seen.findings)
        if name in seen.sessions or not is_named:
            yield Violation("absent-node-ready", f"{what}, and is not reported as down")
        elif name in seen.placed and model.nodes_for_placed() - model.away:
            yield Violation("task-not-moved", f"{what}, and {PLACED} is still placed there")


def _check_holders(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that no routine rotation revokes a password that an unreachable node still has."""
    for secret in model.secrets.values():
        for place, password in model.held_away(secret).items():
            versions = [old for old in secret.versions.values() if old.value == password]
            is_routine = all(version.awaits_task for version in versions)
            has_ended = place in model.outages.nodes[place[0]].released or _get_lease_s(
                model, place
            )
            is_refused = password not in seen.logins[secret.name] | secret.revoked
            if is_routine and is_refused and not has_ended:
                detail = f"Redis refuses the password in {'/'.join(place)}, whose node is away"
                yield Violation("holder-locked-out", detail, is_final=True)


def _check_passwords(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that a rotation does not revoke the old password before any task has the new one.

    That could happen while nodes are unreachable. Urgent rotations are exempt.
    """
    for secret in model.secrets.values():
        if not (model.away and secret.hook and secret.replaced):
            continue
        was_delivered = any((secret.name, secret.primary) in n.had for n in model.nodes.values())
        if was_delivered and secret.primary > secret.replaced[-1]:
            continue  # that allowed the revocation, even if the task has lost its file since
        left = secret.versions[secret.replaced[-1]]
        held = {seen.files.get(place) for place in model.followers(secret)} - {None}
        if held == {left.value} and left.awaits_task and left.value not in seen.logins[secret.name]:
            detail = f"Redis refuses the only password of {secret.name} that any task has"
            yield Violation("revoked-before-delivery", detail, is_final=True)
