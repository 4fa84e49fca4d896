"""Checks the product's guarantees (*promises*) by comparing an observed cluster with its model.

The guarantees must hold once the cluster is stable. Each check yields the violations that it finds.
This module does no I/O.
"""

import re
from collections.abc import Iterator
from typing import Final

from tests.search.stories import outage_promises, recovery_promises, team_promises
from tests.search.stories.model import (
    MEMBERS,
    MINUTE,
    PLACED,
    PREVIOUS,
    Model,
    Observation,
    Secret,
    Violation,
)

OVERDUE_S: Final = 20 * MINUTE
"""How late a scheduled rotation may be before `status` must report it."""


def find_violations(model: Model, seen: Observation) -> list[Violation]:
    """Compare the observation `seen` with `model`, and return the violated guarantees.

    `model` must already have been updated with `Model.follow(seen)`.
    """
    found = [*team_promises.check_foreign_files(model, seen)]
    found += [*_check_access(model, seen), *_check_services(model, seen)]
    found += _check_programs(model, seen)
    for secret in model.secrets.values():
        found += _check_rotation(model, secret, seen)
        found += _check_exposure(model, secret, seen)
        found += _check_leaked_pins(model, secret, seen)
        if secret.hook:
            found += _check_needed_passwords(model, secret, seen)
        if secret.hook and not (model.recovery or model.is_out_of_reach(secret)):
            found += _check_old_passwords(model, secret, seen)
    if model.is_backup_due and not any("a backup is due" in finding for finding in seen.findings):
        found.append(Violation("backup-not-due", "a key has changed, and status asks for none"))
    return [
        *found,
        *recovery_promises.check_held_passwords(model, seen),
        *_check_files(model, seen),
        *recovery_promises.check_lost_list(model, seen),
        *recovery_promises.check_reported_versions(model, seen),
        *outage_promises.find_violations(model, seen),
    ]


def mentions_name(finding: str, name: str) -> bool:
    """Return whether the status message `finding` contains `name` as a whole word."""
    return re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", finding) is not None


def is_reported(secret: Secret, seen: Observation, subject: str) -> bool:
    """Return whether `strongroom status` warned about a particular problem with `secret`.

    `seen` has the command's warnings. One of them must name the secret and match the regular
    expression `subject`.

    A warning that only counts the failing rotations and refers to `secret ls` is accepted too, if
    `secret ls` shows this secret as failing.
    """
    if any(
        mentions_name(finding, secret.name) and re.search(subject, finding)
        for finding in seen.findings
    ):
        return True
    counted = any("rotation" in finding and "secret ls" in finding for finding in seen.findings)
    return counted and seen.secrets[secret.name].failing


def _check_files(model: Model, seen: Observation) -> Iterator[Violation]:
    allowed: dict[tuple[str, str, str], set[str | None]] = {}
    for node, service, secret, pin in model.references():
        value = secret.versions[pin or secret.primary].value
        allowed[node, service, secret.name] = {value or "a new value"}
        if secret.name in model.services[service].with_previous:
            place = node, service, secret.name + PREVIOUS
            allowed[place] = _list_previous_contents(model, secret, seen.now, seen.files.get(place))
    allowed = recovery_promises.allow_held_files(model, allowed)
    allowed = outage_promises.allow_held_files(model, allowed)
    for place in sorted(allowed.keys() | seen.files.keys()):
        content, expected = seen.files.get(place), allowed.get(place, {None})
        if content not in expected:
            wanted = " or ".join(sorted(option or "no file" for option in expected))
            kind = recovery_promises.name_wrong_file(model, place)
            yield Violation(kind, f"{'/'.join(place)}: {content or 'no file'}, expected {wanted}")


def _list_previous_contents(
    model: Model, secret: Secret, now: float, content: str | None
) -> set[str | None]:
    if secret.before is None or secret.before in secret.leaked:
        return {None}
    version = secret.versions[secret.before]
    value = version.value or content
    if now < version.valid_until:
        return {value}
    if now < version.ends_at or secret.before in model.pins(secret, previous_too=True):
        return {value, None}
    return {None}


def _check_needed_passwords(model: Model, secret: Secret, seen: Observation) -> Iterator[Violation]:
    accepted = seen.logins[secret.name]
    pins = model.pins(secret, previous_too=False)
    for number, version in secret.versions.items():
        if version.value is None or version.value in accepted:
            continue
        what = f"Redis refuses version {number} of {secret.name}"
        if number == secret.primary:
            yield Violation("locked-out", f"{what}, which is primary")
        elif version.value not in secret.revoked | secret.exposed:
            if number in pins:
                yield Violation("revoked-early", f"{what}, which a service pins")
            elif seen.now < version.valid_until:
                yield Violation("revoked-early", f"{what} during its overlap")
        elif number in pins:
            yield from _check_revoked_pin(model, secret, number, seen)


def _check_programs(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that the test programs use their current passwords.

    Also check that no Redis login failed because of a routine rotation.
    """
    for (node, service, name), password in sorted(seen.failed_logins):
        secret = model.secrets[name]
        versions = [version for version in secret.versions.values() if version.value == password]
        is_routine = versions and all(version.owed and version.awaits_task for version in versions)
        if is_routine and node not in model.outages.disturbed:
            detail = f"Redis refused {service} on {node} before its restart with the new {name}"
            yield Violation("login-failed", detail, is_final=True)
    for place, password in seen.programs.items():
        if password != seen.files.get(place):
            yield Violation("program-outdated", f"no program runs with {'/'.join(place)}")


def _check_revoked_pin(
    model: Model, secret: Secret, number: int, seen: Observation
) -> Iterator[Violation]:
    """Check that `strongroom status` lists each service pinned to the revoked version `number`.

    Pinning a service to a secret version normally prevents that version's revocation. But a service
    of another team cannot prevent the revocation of a stolen password, so that service is left with
    a password that no longer works.
    """
    value = secret.versions[number].value
    is_stored_twice = sum(version.value == value for version in secret.versions.values()) > 1
    if is_stored_twice and seen.secrets[secret.name].must_rotate:
        return  # revoked under its other number, so this version is still reported as exposed
    for name, service in model.services.items():
        expected = f"service {name} pins version {number} of secret {secret.name},"
        is_named = any(expected in finding for finding in seen.findings)
        if service.references.get(secret.name) == number and not is_named:
            detail = f"Redis refuses the password of {name}, and status does not say so"
            yield Violation("revoked-pin-not-reported", detail)


def _check_old_passwords(model: Model, secret: Secret, seen: Observation) -> Iterator[Violation]:
    pins = model.pins(secret, previous_too=True)
    pinned = {secret.versions[number].value for number in pins}
    current = [version.value for version in secret.versions.values() if seen.now < version.ends_at]
    unknown = sorted(seen.logins[secret.name] - secret.known_values())
    excused = {*current, *unknown[: current.count(None)], *model.may_be_held(secret)}
    for password in sorted(seen.logins[secret.name] - excused):
        versions = {
            n: version for n, version in secret.versions.items() if version.value == password
        }
        which = f"version {max(versions)}" if versions else password
        what = f"Redis accepts {which} of {secret.name}"
        owed = [version for version in versions.values() if version.owed]
        numbers = "|".join(map(str, versions)) or r"\d+"
        subject = f"version ({numbers}) .* must still be revoked|accepts other passwords"
        is_possible = model.redis_runs and password not in pinned
        if password in secret.revoked:
            yield Violation("revoked-password-returns", f"{what} again")
        elif owed and is_possible and not any(version.may_wait for version in owed):
            yield Violation("not-revoked", f"{what} after its overlap", waits_for_timer=True)
        elif not owed and (password in secret.unnoticed or password in pinned):
            continue
        elif not is_reported(secret, seen, subject):
            kind = "revocation-not-reported" if owed else "other-password-not-reported"
            yield Violation(kind, f"{what}, and status does not say so", waits_for_timer=True)


def _check_rotation(model: Model, secret: Secret, seen: Observation) -> Iterator[Violation]:
    report, name = seen.secrets[secret.name], secret.name
    is_down = model.is_hook_down(secret)
    is_overdue = report.next_at + OVERDUE_S < seen.now and not secret.requests
    if report.primary != secret.primary:
        detail = f"version {report.primary} of {name} is primary, expected {secret.primary}"
        yield Violation("wrong-primary", detail)
    if model.recovery or model.is_out_of_reach(secret):
        return
    is_due = report.next_at <= seen.now or (secret.queued and not secret.overlap_may_run(seen.now))
    if report.is_busy and not is_down:
        detail = f"a rotation or revocation of {name} does not end; step {report.step}"
        yield Violation("rotation-stuck", detail, waits_for_timer=report.step != "confirm")
    elif is_due and not is_down:
        detail = f"a rotation of {name} is due and does not happen"
        yield Violation("rotation-not-started", detail, waits_for_timer=True)
    elif is_overdue and not is_reported(secret, seen, "overdue"):
        detail = f"the schedule of {name} is overdue, and status does not say so"
        yield Violation("overdue-not-reported", detail, waits_for_timer=True)
    if secret.period_s and report.next_at > seen.now + secret.period_s + MINUTE:
        yield Violation("schedule-lost", f"{name} has no rotation within its period")
    if secret.failing and not is_reported(secret, seen, "fail|revo[kc]"):
        detail = f"the rotation of {name} cannot reach Redis, and status does not say so"
        yield Violation("failure-not-reported", detail)


def _check_exposure(model: Model, secret: Secret, seen: Observation) -> Iterator[Violation]:
    is_marked = seen.secrets[secret.name].must_rotate
    in_use = {secret.primary, *model.pins(secret, previous_too=False)}
    working = secret.marked & seen.logins[secret.name] if secret.hook else secret.marked
    exposed = sorted(n for n in in_use if secret.versions[n].value in working)
    if exposed and not (is_marked and any("evicted" in finding for finding in seen.findings)):
        detail = f"an evicted node had the value of version {exposed[0]} of {secret.name}"
        yield Violation("exposure-not-reported", f"{detail}, and status does not say so")
    may_have_leaked = secret.primary in secret.may_have_leaked or secret.may_refuse(secret.value)
    if is_marked and not (secret.exposed or may_have_leaked):
        yield Violation("false-exposure", f"{secret.name} is marked, but no evicted node had it")


def _check_leaked_pins(model: Model, secret: Secret, seen: Observation) -> Iterator[Violation]:
    for name, service in model.services.items():
        number = service.references.get(secret.name)
        # An exposed version is reported under the name of its secret.
        names = (name, secret.name) if secret.exposed else (name,)
        is_named = any(mentions_name(finding, each) for finding in seen.findings for each in names)
        if number in secret.leaked - {secret.primary} and not is_named:
            detail = f"{name} pins version {number} of {secret.name}, which has leaked"
            yield Violation("leaked-pin-not-reported", f"{detail}, and status does not say so")


def _check_access(model: Model, seen: Observation) -> Iterator[Violation]:
    for member in MEMBERS.values():
        secrets = model.secrets.values()
        expected = {secret.name for secret in secrets if model.allows(member, "view", secret.team)}
        if seen.visible[member] != expected:
            detail = f"{member} sees {sorted(seen.visible[member])}, expected {sorted(expected)}"
            yield Violation("wrong-access", detail)
    for node in sorted(seen.admitted):
        yield Violation("evicted-node-admitted", f"the old certificate of {node} opens a session")
    members = {name for name, node in model.nodes.items() if not node.evicted}
    expected_nodes = len(members - model.awaited - model.away)
    if seen.ready_nodes != expected_nodes:
        detail = f"{seen.ready_nodes} nodes are ready and connected, expected {expected_nodes}"
        yield Violation("node-not-ready", detail)


def _check_services(model: Model, seen: Observation) -> Iterator[Violation]:
    nodes = model.nodes_of(model.services[PLACED])
    if nodes and [*seen.placed] != nodes:
        yield Violation("task-moved", f"{PLACED} was on {nodes[0]}, and is on {seen.placed}")
    elif not nodes and not model.awaited and model.nodes_for_placed() - model.away:
        yield Violation("task-not-placed", f"{PLACED} has no node")
    for rejection in seen.distrust:
        yield Violation("certificate-rejected", rejection)
    for service in sorted(model.unhealthy_services if not model.awaited else ()):
        if not any(mentions_name(finding, service) for finding in seen.findings):
            detail = f"the health check of {service} fails, and status does not name it"
            yield Violation("failing-service-not-named", detail)
