"""The operator actions from which stories (random test sequences) are built.

`ACTIONS` lists all actions. An action first calls `require`, which skips the action unless its
preconditions hold. The action then runs commands, checks their output, and updates the model of the
cluster. Afterwards, `Story.wait_until_stable` compares the cluster with the model.
"""

import json
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from tests.harness.clusters.running import Credential
from tests.search.stories import fault_actions as faults
from tests.search.stories.key_actions import (
    rotate_authority,
    rotate_root_authority,
    rotate_store_key,
    rotate_unlock_key,
    toggle_recovery_key,
)
from tests.search.stories.model import (
    HOUR,
    LEVELS,
    MEMBERS,
    MINUTE,
    NODES,
    Model,
    Node,
    Observation,
    Secret,
    Service,
)
from tests.search.stories.recovery_actions import (
    admit,
    create_backup,
    delay_admission,
    discard_lost,
    recover_quorum,
    replace_lost,
    restore,
)
from tests.search.stories.stage import PROGRAM_HOOK
from tests.search.stories.story import (
    DENIED,
    INCOMPLETE,
    REFUSED,
    STILL_WAITING,
    Story,
    expect,
    require,
)
from tests.search.stories.team_actions import (
    borrow_label,
    toggle_confinement,
    toggle_guest,
    toggle_reservation,
)

SECONDS: Final = {
    "default": None, "0s": 0.0, "25m": 25 * MINUTE, "70m": 70 * MINUTE, "1h": HOUR, "2h": 2 * HOUR,
    "200m": 200 * MINUTE,
}  # fmt: skip
LONGEST_S: Final = 7 * HOUR
"""The fake clock's lead over real time at which `pass_time` stops advancing it.

A larger lead would make certificates expire. Their renewal uses monotonic timers, which ignore the
fake clock.
"""
PINNING_SERVICES: Final = {"blue": ("batch", "n1"), "red": ("export", "n3")}


# Secrets.


def rotate_generated(story: Story, secret: str, overlap: str, by: str) -> None:
    """Run `secret rotate --generate`; it must replace the value, or say that it is queued.

    `by` selects who runs the command: "admin", "owner" or "other". The owner is in the secret's
    team, and "other" is an operator outside that team.
    """
    model, modelled = story.model, story.model.secrets[secret]
    require(modelled.hook or modelled.period_s)
    _require_delivered(story, modelled)
    line = f"secret rotate {secret} --generate{_format_overlap_flag(overlap)}"
    operator = _choose_operator(modelled, by)
    if _is_denied(story, line, operator, modelled):
        return
    is_urgent, is_down = overlap == "0s", model.is_hook_down(modelled)
    is_behind_overlap = story.seen.secrets[secret].step == "retire"
    is_behind_overlap &= modelled.overlap_must_run(model.now)
    codes = _list_success_codes(model, modelled, is_urgent=is_urgent)
    if is_down:
        story.run(f"{line} --detach", 0, *codes, by=operator)
        modelled.failing |= not modelled.overlap_may_run(model.now)
        done = None
    elif modelled.overlap_may_run(model.now) and not is_urgent:
        done = story.run(f"{line} --timeout 0s", *codes, STILL_WAITING, by=operator)
    else:
        done = story.run_and_wait(line, *codes, by=operator)
    modelled.requests.append(SECONDS[overlap])
    modelled.is_urgent |= is_urgent
    if is_urgent or modelled.value in modelled.exposed:
        modelled.cut_overlaps(model.now, certainly=is_urgent and not is_down)
        modelled.note_leak(certainly=False)
    if done is None:
        return
    modelled.queued = True
    if done.code in codes:
        _expect_replaced(story, modelled, done.code)
    elif is_behind_overlap and not is_urgent and modelled.value not in modelled.exposed:
        output = done.stdout + done.stderr
        expect("queued" in output and "--overlap 0s" in output, "queue-not-explained", output)


def rotate_by_hand(story: Story, secret: str, value: str, overlap: str, by: str) -> None:
    """Run `secret rotate` with a value that the operator supplies on stdin.

    If `value` is "new", the value was never used before. "current", "earlier" and "first" repeat a
    value from the secret's history. The current value must add no version, and a leaked one must be
    refused. With a hook, every value must be refused without `--already-set`.

    `by` selects the operator: "admin", "owner" (in the secret's team) or "other" (outside that
    team). If the secret has a rotation hook, `by` is ignored and the admin runs the command.
    """
    modelled = story.model.secrets[secret]
    require(not story.model.is_hook_down(modelled))
    _require_delivered(story, modelled)
    history = [version.value for _, version in sorted(modelled.versions.items()) if version.value]
    require(value != "earlier" or len(history) > 1)
    typed = {"current": modelled.value, "earlier": history[-2:][0], "first": history[0]}.get(value)
    typed = typed or f"typed-{story.next_number()}"
    # The current value may then add a version; see docs/reference/states.md#a-repeated-change.
    may_have_lost = modelled.hook or story.model.recovery or story.model.away
    require(not (typed == modelled.value and story.model.is_restored and may_have_lost))
    must_refuse = modelled.must_refuse(
        typed, story.seen.secrets[secret].destroyed, is_urgent=overlap == "0s"
    )
    # Otherwise the story itself would make Redis accept a stolen password that is then not stored.
    is_uncertain = typed != modelled.value and modelled.may_refuse(typed) and not must_refuse
    require(not (modelled.hook and is_uncertain))
    line = f"secret rotate {secret}{_format_overlap_flag(overlap)}"
    operator = "admin" if modelled.hook else _choose_operator(modelled, by)
    if _is_denied(story, line, operator, modelled, stdin=typed):
        return
    if modelled.hook:
        if typed != modelled.value:
            _expect_refused(story, line, "hook-skipped", operator, typed)
        line += " --already-set"
    if must_refuse:
        _expect_refused(story, line, "leaked-value-returns", operator, typed)
        return
    if modelled.hook:
        _accept_password(story, modelled, typed)
    _store_typed(story, modelled, line, operator, typed, overlap)


def _store_typed(
    story: Story, modelled: Secret, line: str, operator: str, typed: str, overlap: str
) -> None:
    is_urgent, is_current = overlap == "0s", typed == modelled.value
    codes = _list_success_codes(story.model, modelled, is_urgent=is_urgent, is_repeated=is_current)
    done = story.run_and_wait(f"{line} --format json", *codes, REFUSED, by=operator, stdin=typed)
    if done.code == REFUSED and not _is_overtaken(modelled, done.stderr):
        expect(modelled.may_refuse(typed), "exit-1", done.stderr)
        return
    if not is_current and done.code in codes:
        _expect_replaced(story, modelled, done.code)
    number = json.loads(done.stdout)["version"]
    if is_current:
        expect(number == modelled.primary, "same-value-stored", f"it became version {number}")
        if is_urgent:
            modelled.cut_overlaps(time.time(), certainly=True)
    else:
        modelled.set_by_hand(number, typed, SECONDS[overlap], story.model.now, time.time())
    if is_urgent:
        modelled.note_leak(certainly=not is_current)


def roll_back(story: Story, secret: str, back: str, by: str) -> None:
    """Run `secret rollback`, which must succeed unless the old value was destroyed or revoked.

    `back` says how many versions to go back.

    `by` selects the operator: "admin", "owner" (in the secret's team) or "other" (outside that
    team). If the secret has a rotation hook, `by` is ignored and the admin runs the command.
    """
    modelled = story.model.secrets[secret]
    earlier = sorted(modelled.versions.keys() - {modelled.primary}, reverse=True)
    require(len(earlier) >= int(back) and not story.model.is_hook_down(modelled))
    number = earlier[int(back) - 1]
    value = modelled.versions[number].value
    require(value)
    _require_delivered(story, modelled)
    line = f"secret rollback {secret} --to {number}"
    operator = "admin" if modelled.hook else _choose_operator(modelled, by)
    if _is_denied(story, line, operator, modelled):
        return
    if number in story.seen.secrets[secret].destroyed:
        story.run(line, 1, by=operator)
        return
    version = modelled.versions[number]
    if version.is_revoked:
        _expect_refused(story, line, "revoked-value-returns", operator)
        return
    if modelled.hook:
        _accept_password(story, modelled, value)
    done = story.run_and_wait(line, 0, 1, by=operator)
    if done.code == 1 and not _is_overtaken(modelled, done.stderr):
        # A value beyond `keep` is destroyed a moment after its version retires.
        destroyed = story.stage.observe(story.model).secrets[secret].destroyed
        may_be_revoked = modelled.hook and version.valid_until <= time.time()
        expect(number in destroyed or may_be_revoked, "exit-1", done.stderr)
        return
    if value != modelled.value and done.code == 0:
        _expect_replaced(story, modelled, done.code, value)
    modelled.set_by_hand(number, value, 0.0, story.model.now, time.time())


def give_up(story: Story, secret: str) -> None:
    """Abandon the unfinished rotation of `secret` with `secret rotate --give-up`.

    The managers may then leave old passwords unrevoked, but they must report those passwords.
    """
    modelled = story.model.secrets[secret]
    require(modelled.hook and story.seen.secrets[secret].step not in {"", "done", "failed"})
    story.run(f"secret rotate {secret} --give-up", 0, 1)  # 1: it has ended meanwhile
    modelled.queued = modelled.failing = False
    modelled.cut_overlaps(story.model.now, certainly=False)
    for version in modelled.versions.values():
        version.may_wait |= version.owed


def set_overlap(story: Story, secret: str, overlap: str) -> None:
    """Run `secret update --overlap`, which must affect only future rotations."""
    modelled = story.model.secrets[secret]
    story.run(f"secret update {secret} --overlap {overlap}")
    if modelled.requests:
        modelled.requests.append(modelled.overlap_s or 0.0)
    modelled.overlap_s = SECONDS[overlap] or None


def set_keep(story: Story, secret: str, keep: str) -> None:
    story.run(f"secret update {secret} --keep {keep}")


def prune(story: Story, secret: str, by: str) -> None:
    """Destroy the old values of `secret` with `secret prune --keep 0`, and check the result.

    Every value that the command reports as destroyed must be gone. Values in use must remain.

    `by` selects the operator: "admin", "owner" (in the secret's team) or "other" (outside that
    team).
    """
    modelled = story.model.secrets[secret]
    line, operator = f"secret prune {secret} --keep 0 --format json", _choose_operator(modelled, by)
    if _is_denied(story, line, operator, modelled):
        return
    (result,) = json.loads(story.run(line, by=operator).stdout)
    destroyed = story.stage.observe(story.model).secrets[secret].destroyed
    expect(destroyed >= {*result["destroyed"]}, "false-success", f"prune printed {result}")
    needed = {modelled.primary, *story.model.pins(modelled, previous_too=False)}
    # No rollback of settings returns to a leaked version.
    pins = story.model.pins(modelled, previous_too=True)
    needed |= {pin for pin in pins if not modelled.may_refuse(modelled.versions[pin].value)}
    expect(not destroyed & needed, "needed-value-destroyed", f"prune printed {result}")


def add_waiting_secrets(story: Story, count: str) -> None:
    """Create `count` unused secrets whose first rotation stays unfinished throughout the test.

    The rotations stay unfinished because each waits a day before it revokes the old password.
    """
    require(len(story.seen.secrets) < 12)
    for _ in range(int(count)):
        story.run_and_wait(
            f"secret create other-{story.next_number()} --generate password "
            f"--hook {PROGRAM_HOOK} --overlap 1d"
        )


def _require_delivered(story: Story, secret: Secret) -> None:
    """Skip this test step if the current value of `secret` might not have reached a node yet.

    The test learns a generated value only by reading it from a node's file. So while a node is
    unreachable, the step runs only if the value is already known and no rotation is in progress.
    """
    if story.model.away:
        require(secret.value and not story.seen.secrets[secret.name].is_busy)


def _list_success_codes(
    model: Model, secret: Secret, *, is_urgent: bool, is_repeated: bool = False
) -> tuple[int, ...]:
    """Return the exit codes of a rotation that has worked. A pin keeps a leaked value in use."""
    if not model.pins(secret, previous_too=False):
        return (0,)
    if is_urgent and not is_repeated:
        return (INCOMPLETE,)
    may_be_urgent = is_urgent or secret.may_refuse(secret.value) or 0 in secret.requests
    return (0, INCOMPLETE) if may_be_urgent else (0,)


def _expect_refused(story: Story, line: str, kind: str, operator: str, stdin: str = "") -> None:
    """Check that a command fails. The next comparison with the model shows that it did nothing."""
    codes = (0, REFUSED, STILL_WAITING, INCOMPLETE)
    done = story.run_and_wait(line, *codes, by=operator, stdin=stdin)
    expect(done.code == REFUSED, kind, f"exit code {done.code}, expected a refusal")


def _accept_password(story: Story, secret: Secret, password: str) -> None:
    """Make Redis accept a password that the operator is about to deliver without the hook."""
    if password not in story.seen.logins[secret.name]:
        story.stage.change_redis_user(secret.name, f">{password}")
        secret.revoked.discard(password)
        secret.add_unmanaged(password)


def _is_overtaken(secret: Secret, output: str) -> bool:
    """Return whether a command failed only because another rotation replaced the value it set.

    A manual change to `secret` lets a queued rotation start. That rotation can replace the new
    value while the command is still waiting for the nodes. `output` is the command's stderr.
    """
    return bool(secret.queued or secret.requests) and "superseded by a newer change" in output


def _format_overlap_flag(overlap: str) -> str:
    return "" if overlap == "default" else f" --overlap {overlap}"


def _choose_operator(secret: Secret, by: str) -> str:
    (other,) = MEMBERS.keys() - {secret.team}
    return {"admin": "admin", "owner": MEMBERS[secret.team], "other": MEMBERS[other]}[by]


def _is_denied(story: Story, line: str, operator: str, secret: Secret, stdin: str = "") -> bool:
    """Return whether `operator` lacks the right to change `secret`.

    If so, also run the command `line` as that operator, and check that it is denied.
    """
    if story.model.allows(operator, "control", secret.team):
        return False
    story.run(line, DENIED, by=operator, stdin=stdin)
    return True


def _expect_replaced(story: Story, secret: Secret, code: int, earlier: str | None = None) -> None:
    """Check that the nodes have a new value of `secret`, after a command reported success.

    No reachable node may still have the old value, except for services pinned to the old version.

    If all nodes that use the secret are unreachable, the command should not have reported success.
    The exception is a rollback to a value that one of those nodes still has. For a rollback, pass
    the restored value as `earlier`. Only the exit `code` 0 is such a report: a rotation that leaves
    a leaked version pinned exits with 6, whether or not it has reached a node.
    """
    model, files = story.model, story.stage.read_files()
    detail = f"exit code 0, but every node of {secret.name} is away"
    held = {files[place] for place in model.followers(secret) if place in files}
    is_nowhere = held and earlier not in held and model.is_out_of_reach(secret)
    expect(code != 0 or not is_nowhere, "success-on-no-node", detail)
    for place in model.followers(secret):
        is_replaced = place[0] in model.away or files.get(place) != secret.value
        expect(
            is_replaced, "false-success", f"exit code 0, but {'/'.join(place)} has the old value"
        )


# Services.


def pin(story: Story, secret: str, version: str, team: str, by: str) -> None:
    """Make a service of `team` use one fixed version of `secret`; create the service if needed.

    `version` is "primary" (the current version), "previous", or "none" to remove the pin. If `by`
    is "admin", the admin runs the command. Otherwise a member of `team` does.
    """
    model, modelled = story.model, story.model.secrets[secret]
    name, node = PINNING_SERVICES[team]
    number = {"primary": modelled.primary, "previous": modelled.before, "none": None}[version]
    if version == "previous":
        require(number and modelled.versions[number].value)
        require(model.now < modelled.versions[number].valid_until)
    require(node not in model.away)
    _require_delivered(story, modelled)
    existing = model.services.get(name)
    require(existing or number)
    require(existing is None or existing.references != {secret: number})
    require(model.nodes_of(Service(team, (node,), {secret: number})))
    operator = "admin" if by == "admin" else MEMBERS[team]
    if existing:  # only an admin may change a service with a secret that its team may not use
        used = [*existing.references, *existing.previous_references]
        require(all(model.allows(operator, "use", model.secrets[other].team) for other in used))
        line = f"service update {name}"
    else:
        line = f"service create {name} -l team={team} --global --constraint node.name=={node}"
    line += f" --secret source={secret}" + (f",version={number}" if number else "")
    if not (
        model.allows(operator, "control", team) and model.allows(operator, "use", modelled.team)
    ):
        story.run(line, DENIED, 1, by=operator)  # 1: "there is no secret you may use"
        return
    done = story.run_and_wait(f"{line} --format json", by=operator)
    previous = existing.references if existing else {}
    if json.loads(done.stdout).get("kept_spec_number"):
        detail = f"{name} had its files, and cannot be rolled back to them"
        expect(not model.nodes_of(existing), "good-settings-lost", detail)
        previous = existing.previous_references
    model.services[name] = Service(team, (node,), {secret: number}, previous)
    content = story.stage.read_files().get((node, name, secret))
    expected = modelled.versions[number or modelled.primary].value
    expect(content == expected, "false-success", f"exit code 0, but {name} has {content}")


def remove_service(story: Story, team: str) -> None:
    name, _ = PINNING_SERVICES[team]
    require(name in story.model.services)
    story.run(f"service rm {name}")
    del story.model.services[name]


def toggle_unhealthy_service(story: Story) -> None:
    """Create a service whose health check fails, or remove it."""
    if story.model.unhealthy_services:
        story.run(f"service rm {story.model.unhealthy_services.pop()}")
        return
    story.run(
        "service create mailer --global --health-cmd /bin/false --health-retries 1 "
        "--health-interval 1s --detach"
    )
    story.model.unhealthy_services.add("mailer")


# Nodes.


def evict(story: Story, node: str) -> None:
    """Run `node evict`, and check that it rotated the secrets that `node` had.

    If the command succeeds, values stolen from the node must no longer work. The exceptions are
    secrets that the command's output lists as "must be rotated".
    """
    model = story.model
    _require_spare(story, node)
    require(model.nodes[node].missed <= model.nodes[node].had)
    for secret in model.secrets.values():
        _require_delivered(story, secret)
    story.stage.stolen[node] = Credential.load_from_node(story.stage.base / node / "data")
    line = f"node evict {node} --format json"
    if model.redis_runs:
        done = story.run_and_wait(line)
    else:
        done = story.run(f"{line} --timeout 0s", 0, 1, STILL_WAITING)  # 1: a rotation has failed
    model.nodes[node].evicted = True
    rows = json.loads(done.stdout)["secrets"]
    listed = {row["secret"] for row in rows if row["outcome"] == "must be rotated"}
    seen = story.stage.observe(model)
    for secret in model.secrets.values():
        had = model.had(node, secret)
        destroyed = seen.secrets[secret.name].destroyed - {secret.primary}
        values, recognised = secret.values_of(had), secret.values_of(had - destroyed)
        # The managers cannot recognise a destroyed value if an operator stores it again.
        typed_again = (values - recognised) & secret.values_of(secret.versions.keys() - had)
        if done.code == 0 and secret.name not in listed:
            _expect_useless(model, seen, secret, values - typed_again)
        model.expose(secret, node, seen)
        if (secret.hook or secret.period_s) and secret.value in values:
            secret.requests.append(0.0)


def _expect_useless(model: Model, seen: Observation, secret: Secret, stolen: set[str]) -> None:
    what = f"exit code 0 without {secret.name} in must_rotate, but"
    valid = stolen & seen.logins.get(secret.name, frozenset())
    numbers = [number for number, version in secret.versions.items() if version.value in valid]
    expect(not valid, "stolen-password-logs-in", f"{what} Redis accepts version {numbers}")
    # A pinned file stays after its password is revoked.
    pinned = {
        (node, name, referred.name) for node, name, referred, pin in model.references() if pin
    }
    for place, content in seen.files.items():
        if (secret.hook and place in pinned) or place[0] in model.away:
            continue
        if place[2] == secret.name and not model.nodes[place[0]].evicted:
            expect(content not in stolen, "stolen-value-in-use", f"{what} {'/'.join(place)} has it")


def join(story: Story, node: str) -> None:
    require(story.model.nodes[node].evicted and node not in story.model.away)
    story.stage.note(f"{node} joins again with an empty data directory")
    story.stage.join(node)
    story.model.nodes[node] = Node()


def drain(story: Story, node: str) -> None:
    require(not story.model.nodes[node].drained)
    _require_spare(story, node)
    story.run(f"node drain {node}")
    story.model.nodes[node].drained = True


def activate(story: Story, node: str) -> None:
    require(story.model.nodes[node].drained and not story.model.nodes[node].evicted)
    story.run(f"node activate {node}")
    story.model.nodes[node].drained = False


def _require_spare(story: Story, node: str) -> None:
    """Skip the step if losing `node` would leave the service `web` or `shop` without a node.

    These services must keep running, because the model learns generated values from their files.
    """
    model = story.model
    require(not model.nodes[node].evicted)
    require(all({*model.nodes_of(model.services[name])} - {node} for name in ("web", "shop")))


# Rights.


def change_grant(story: Story, team: str, level: str) -> None:
    """Give `team` the access `level` to the objects of the test's other team.

    The level "none" removes the grant.
    """
    (other,) = MEMBERS.keys() - {team}
    require(story.model.grants.get((team, other), "none") != level)
    flag = f"--grant-rm team={other}" if level == "none" else f"--grant team={other}:{level}"
    story.run(f"team update {team} {flag} --keep-services")
    story.model.grants[team, other] = level
    theirs = next(secret for secret in story.model.secrets.values() if secret.team == other)
    _is_denied(story, f"secret update {theirs.name} --keep 5", MEMBERS[team], theirs)


def toggle_member(story: Story, team: str) -> None:
    flag = "--member" if MEMBERS[team] in story.model.removed_members else "--member-rm"
    story.run(f"team update {team} {flag} {MEMBERS[team]} --keep-services")
    story.model.removed_members ^= {MEMBERS[team]}


# Processes, Redis and time.


def restart_manager(story: Story, how: str) -> None:
    story.stage.restart_manager(how, story.model.keys.unlock, story.stage.observed)


def restart_agent(story: Story, node: str, how: str) -> None:
    require(not story.model.nodes[node].evicted and node not in story.model.away)
    story.stage.note(f"restart the agent of {node} ({how})")
    story.stage.restart_agent(node, how)
    if how == "lose_power" and story.model.recovery:
        story.model.recovery.lose_files(node)


def stop_redis(story: Story) -> None:
    require(story.model.redis_runs)
    story.stage.note("kill Redis")
    story.stage.redis.kill()
    story.model.redis_runs = False


def start_redis(story: Story) -> None:
    require(not story.model.redis_runs)
    story.stage.note("start Redis")
    story.stage.redis.start()
    story.model.redis_runs = True
    for secret in story.model.secrets.values():
        if secret.hook:  # a rotation that began meanwhile may succeed now, or have failed for good
            secret.requests += [None] * bool(secret.period_s)
            secret.next_at, secret.failing = math.inf, False


def restart_redis(story: Story) -> None:
    require(story.model.redis_runs)
    story.stage.note("kill Redis and start it")
    story.stage.redis.kill()
    story.stage.redis.start()


def add_password(story: Story, secret: str) -> None:
    """Add a password to the Redis account of `secret`, without the managers' knowledge."""
    modelled = story.model.secrets[secret]
    require(modelled.hook and story.model.redis_runs)
    password = f"extra-{story.next_number()}"
    story.stage.change_redis_user(secret, f">{password}")
    modelled.add_unmanaged(password)


def remove_passwords(story: Story, secret: str) -> None:
    """Remove manually added passwords that no service needs from the Redis account of `secret`."""
    model, modelled = story.model, story.model.secrets[secret]
    require(modelled.hook and model.redis_runs)
    pins = model.pins(modelled, previous_too=True)
    needed = {v.value for n, v in modelled.versions.items() if n in pins or model.now < v.ends_at}
    unneeded = (modelled.unmanaged & story.seen.logins[secret]) - needed
    require(unneeded)
    for password in sorted(unneeded):
        story.stage.change_redis_user(secret, f"<{password}")
    modelled.revoked |= unneeded


def pass_time(story: Story, duration: str) -> None:
    require(story.stage.offset_s < LONGEST_S)
    story.stage.note(f"{duration} pass")
    story.model.now += SECONDS[duration]
    story.stage.pass_time(SECONDS[duration])


@dataclass(frozen=True)
class Action:
    perform: Callable[..., None]
    weight: int
    """The relative frequency of this action in `make stories`.

    `make simulate` uses the frequencies in `steps.SIMULATED`.
    """
    choices: Mapping[str, tuple[str, ...]]
    """The possible values of each of the action's arguments, with the simplest value first.

    A value that is listed several times is chosen more often.
    """
    fits_recovery: bool = False
    """Whether the action may run after a restore, before all lost versions are dealt with."""
    fits_absence: bool = True
    """Whether the action may run while a node is stopped or isolated."""


_SECRET: Final = {"secret": ("db", "cache", "api-key", "cookie")}
_OVERLAP: Final = {"overlap": ("default", "default", "default", "0s", "1h")}
_BY: Final = {"by": ("admin", "admin", "owner", "owner", "other")}
_TEAM: Final = {"team": tuple(MEMBERS)}
_NODE: Final = {"node": NODES}
_VALUE: Final = {"value": ("new", "new", "current", "earlier", "first")}
_VERSION: Final = {"version": ("primary", "primary", "previous", "none")}
_BACKUP: Final = {"backup": ("newest", "oldest")}
_ROLE: Final = {"role": ("control", "control", "workload")}
_WHICH: Final = {"which": ("first", "last")}
_LEASE: Final = {"seconds": ("30", "30", "60")}
_MANAGER_FAULT: Final = {
    "which": ("m1", "m2", "m3", "duties", *NODES),  # a node stands for the manager of its session
    "how": (
        "cut", "cut", "cut", "isolated", "stopped", "locked", "lagging", "far-behind",
        "writing-late",
    ),
    "seconds": ("0", "0", "12", "16", "28", "45"),
}  # fmt: skip
_INTERRUPTION: Final = {"how": ("cut", "cut", "stopped"), "seconds": ("5", "25", "25", "40")}
_NODE_FAULT: Final = {
    "nodes": (*NODES, "n1+n2", "n2+n3"),
    "how": ("stopped", "isolated"),
    "seconds": ("0", "32", "65", "180"),
}

ACTIONS: Final = {
    action.perform.__name__: action
    for action in (
        Action(rotate_generated, 14, _SECRET | _OVERLAP | _BY),
        Action(rotate_by_hand, 6, _SECRET | _VALUE | _OVERLAP | _BY),
        Action(roll_back, 5, _SECRET | {"back": ("1", "1", "2")} | _BY),
        Action(give_up, 14, _SECRET, fits_absence=False),
        Action(set_overlap, 2, _SECRET | {"overlap": ("1h", "0s", "2h")}),
        Action(set_keep, 2, _SECRET | {"keep": ("0", "1", "3")}),
        Action(prune, 3, _SECRET | _BY),
        Action(add_waiting_secrets, 1, {"count": ("2", "9")}),
        Action(pin, 6, _SECRET | _VERSION | _TEAM | {"by": ("admin", "member")}),
        Action(remove_service, 5, _TEAM),
        Action(toggle_unhealthy_service, 1, {}),
        Action(evict, 4, _NODE),
        Action(join, 8, _NODE),
        Action(drain, 2, _NODE),
        Action(activate, 6, _NODE),
        Action(change_grant, 3, _TEAM | {"level": LEVELS}),
        Action(toggle_member, 2, _TEAM),
        Action(toggle_reservation, 4, _NODE | _TEAM),
        Action(toggle_confinement, 4, _SECRET | _NODE | _BY),
        Action(toggle_guest, 5, _TEAM | _NODE | _SECRET),
        Action(borrow_label, 4, _TEAM),
        Action(restart_manager, 1, {"how": ("kill", "stop")}, fits_recovery=True),
        Action(
            restart_agent, 2, _NODE | {"how": ("kill", "stop", "lose_power")}, fits_recovery=True
        ),
        Action(stop_redis, 3, {}, fits_absence=False),
        Action(start_redis, 10, {}),
        Action(restart_redis, 1, {}),
        Action(add_password, 2, _SECRET),
        Action(remove_passwords, 6, _SECRET, fits_absence=False),
        Action(
            pass_time,
            8,
            {"duration": ("70m", "70m", "25m", "200m")},
            fits_recovery=True,
            fits_absence=False,
        ),
        Action(create_backup, 5, {"kind": ("whole", "increment")}),
        Action(restore, 4, _BACKUP | {"key": ("unlock", "recovery")}, fits_recovery=True),
        Action(admit, 24, {"node": ("all", *NODES)}, fits_recovery=True),
        Action(delay_admission, 1, {}, fits_recovery=True),
        Action(replace_lost, 12, _WHICH | {"value": ("surviving", "new")}, fits_recovery=True),
        Action(discard_lost, 10, {"which": ("all", "first", "last")}, fits_recovery=True),
        Action(rotate_unlock_key, 1, {}),
        Action(toggle_recovery_key, 2, {}),
        Action(rotate_store_key, 2, {"key": ("record", "root")}, fits_recovery=True),
        Action(rotate_authority, 2, _ROLE | {"wait": ("yes", "no", "no")}, fits_recovery=True),
        Action(rotate_root_authority, 1, {"wait": ("yes", "no")}, fits_recovery=True),
        Action(recover_quorum, 3, {}),
        Action(faults.toggle_lease, 0, _SECRET | _LEASE, fits_absence=False),
        Action(faults.fail_manager, 0, _MANAGER_FAULT),
        Action(faults.repair_manager, 0, {}),
        Action(faults.interrupt_manager, 0, _NODE | _INTERRUPTION),
        Action(faults.fail_site, 0, _NODE | {"how": ("stopped", "isolated")}),
        Action(faults.lose_majority, 0, {"seconds": ("8", "25", "90")}),
        Action(faults.toggle_slow_disks, 0, {}),
        Action(faults.fail_nodes, 0, _NODE_FAULT),
        Action(faults.repair_nodes, 0, {}),
        Action(faults.wait, 0, {"seconds": ("5", "20", "65")}),
    )
}
