"""The test actions that create and restore backups, and finish the recovery after a restore."""

import copy
import json
import math
import shlex
import time
from typing import Final

from tests.search.stories.model import MEMBERS, PLACED, PREVIOUS, Model, Node
from tests.search.stories.recovery import HeldFile, Keys, Place, Recovery
from tests.search.stories.story import DENIED, INCOMPLETE, Backup, Story, expect, require

DOWN_AFTER_S: Final = 65
"""A delay long enough that managers would normally move tasks off an unresponsive node."""


def create_backup(story: Story, kind: str) -> None:
    """Run `backup create`, and check which keys can decrypt the backup.

    Every valid key must work, and removed keys must be refused. If `kind` is "increment", the
    backup is incremental, provided that there is an earlier backup to build on. After a new root
    key, the same command must write a backup that is complete by itself.
    """
    model, base = story.model, story.increment_base if kind == "increment" else None
    require(model.redis_runs)
    name = f"{story.next_number()}.backup"
    story.run(f"backup create {name}" + (f" --since {base.files[-1]}" if base else ""))
    files = (*(base.files if base and not story.is_root_key_new else ()), name)
    model.is_backup_due = story.is_root_key_new = False
    story.increment_base = Backup(files, copy.deepcopy(model), story.seen, story.stage.node_ids())
    story.backups.append(story.increment_base)
    for key, file in model.keys.valid().items():
        story.run(f"backup verify {' '.join(files)} --{key}-key-file {file}")
    for key, file in model.keys.removed.items():
        story.run(f"backup verify {' '.join(files)} --{key}-key-file {file}", DENIED)


def restore(story: Story, backup: str, key: str) -> None:
    """Destroy the data of all managers, and restore a backup while the agents keep running.

    `backup` is "newest" or "oldest". If `key` is "recovery", the backup is decrypted with its
    recovery key, provided that it has one. Otherwise the unlock key is used.
    """
    stage, lost = story.stage, story.model
    require(story.backups and lost.redis_runs)
    chosen = story.backups[{"newest": -1, "oldest": 0}[backup]]
    key = key if key in chosen.model.keys.valid() else "unlock"
    node_ids = stage.node_ids()
    in_backup = {name for name, node in chosen.model.nodes.items() if not node.evicted}
    survivors = {
        name
        for name in in_backup
        if not lost.nodes[name].evicted and node_ids[name] == chosen.node_ids[name]
    }
    require(survivors)
    model = copy.deepcopy(chosen.model)
    model.now, model.is_restored = lost.now, True
    model.removed_members |= lost.removed_members
    model.keys = _predict_restored_keys(story, chosen.model.keys, key)
    held = _list_held_files(story, model, survivors)

    stage.lose_managers()
    _forget_ended_overlaps(story, held)
    for name in sorted(lost.nodes.keys() - survivors):
        stage.note(f"switch {name} off: it was evicted, or has joined since the backup")
        stage.agents[name].lose_power()
    passwords = _restore_passwords(story, chosen, model)
    line = (
        f"backup restore {' '.join(chosen.files)} --engine {stage.cluster.engine} --context admin"
    )
    line += f" --{key}-key-file {chosen.model.keys.valid()[key]}"
    line += f" --new-unlock-key-file {model.keys.unlock}" if key == "recovery" else ""
    done = stage.run_as_root(line)
    expect(done.code == 0, "restore-failed", done.stderr)
    distrusting = {name for name in survivors if not stage.is_trusted(name)}
    model.recovery = Recovery(held, survivors, distrusting, passwords)
    story.model, story.increment_base = model, None
    _admit_rights(story)
    stage.join_managers(model.keys.unlock)
    for name in sorted(in_backup - survivors):
        _remove_again(story, name)


def recover_quorum(story: Story) -> None:
    """Destroy the data of two of the three managers, and run `store recover-quorum`.

    As after a restore, the nodes must keep their files until they are admitted. No operator and no
    member of a team may have access until then.
    """
    stage, model = story.stage, story.model
    require(stage.others and model.redis_runs and not stage.find_rotation("control"))
    stage.call("GET", "/v1/status", at=stage.manager.name)  # it has every write of the story
    stage.restart_manager("stop", model.keys.unlock, stage.manager.name)  # only this key stays
    survivors = {name for name, node in model.nodes.items() if not node.evicted}
    held = _list_held_files(story, model, survivors)
    stage.wipe(stage.others)
    _forget_ended_overlaps(story, held)
    done = stage.run_as_root("store recover-quorum --yes")
    expect(done.code == 0, "recovery-failed", done.stderr)
    story.increment_base, model.is_restored = None, True
    model.recovery = Recovery(held, survivors, set(), dict(story.seen.logins))
    for operator in ("admin", *MEMBERS.values()):
        detail = f"{operator} is accepted before being admitted"
        expect(not stage.is_operator(stage.credential(operator)), "right-returned", detail)
        done = stage.run_as_root(f"backup rights admit operator/{operator}")
        expect(done.code == 0, "right-not-listed", done.stderr)
    _admit_teams(story)
    stage.join_managers(model.keys.unlock)


def _predict_restored_keys(story: Story, in_backup: Keys, used: str) -> Keys:
    """Predict which unlock key and recovery key are valid after a restore.

    `in_backup` has both keys as they were when the backup was made. `used` says which of them
    decrypts the backup: "unlock" or "recovery". The backup's unlock key stays valid only if it is
    the key used; otherwise the cluster gets a new one.

    If the recovery key has changed since the backup, the restored cluster has no recovery key.
    """
    keys = copy.deepcopy(story.model.keys)
    is_new = used == "recovery"
    keys.unlock = f"unlock-{story.next_number()}.key" if is_new else in_backup.unlock
    others = {story.model.keys.unlock, in_backup.unlock, keys.removed.pop("unlock", keys.unlock)}
    if others := others - {keys.unlock}:
        keys.removed["unlock"] = max(others)
    if keys.recovery != in_backup.recovery:
        keys.removed["recovery"] = in_backup.recovery or keys.recovery
        keys.recovery = None
    return keys


def _list_held_files(story: Story, restored: Model, survivors: set[str]) -> dict[Place, HeldFile]:
    """Return the secret files that the nodes in `survivors` have just before a restore.

    A file is marked as lost if its version is missing from `restored`, the model of the backup.
    """
    lost, files = story.model, story.seen.files
    numbers: dict[Place, int | None] = {}
    for node, service, secret, pin in lost.references():
        numbers[node, service, secret.name] = pin or secret.primary
        numbers[node, service, secret.name + PREVIOUS] = secret.before
    for place, earlier in (lost.recovery.files if lost.recovery else {}).items():
        is_unchanged = place[0] in lost.awaited or place not in lost.recovery.decided
        if is_unchanged and files.get(place) == earlier.content:
            numbers[place] = earlier.version
    held = {}
    for place, content in files.items():
        if place[0] in survivors:
            name, number = place[2].removesuffix(PREVIOUS), numbers[place]
            version = restored.secrets[name].versions.get(number)
            is_lost = version is None or version.value not in {None, content}
            held[place] = HeldFile(content, name, number, is_lost)
    return held


def _forget_ended_overlaps(story: Story, held: dict[Place, HeldFile]) -> None:
    """Remove expired `NAME.previous` files from `held`, the nodes' files before a restore.

    A `NAME.previous` file contains a secret's old value for a limited time after a rotation. So its
    disappearance after that time must not be blamed on the restore.
    """
    for place in held.keys() - story.stage.read_files().keys():
        version = story.model.secrets[held[place].secret].versions.get(held[place].version)
        if place[2].endswith(PREVIOUS) and version and version.valid_until <= story.model.now:
            del held[place]


def _restore_passwords(story: Story, backup: Backup, model: Model) -> dict[str, frozenset[str]]:
    """Add the passwords that were valid at the time of `backup` to Redis again.

    Newer passwords stay valid. Returns all accepted passwords, keyed by Redis account.
    """
    accepted = {}
    for account, now in story.seen.logins.items():
        secret, then = model.secrets[account], backup.seen.logins[account]
        for password in sorted(then - now):
            story.stage.change_redis_user(account, f">{password}")
        for password in now - then:
            secret.revoked.discard(password)
            secret.add_unmanaged(password)
        accepted[account] = now | then
    return accepted


def _admit_rights(story: Story) -> None:
    """Give the team members their access back after a restore, which has disabled it.

    First check that the cluster refuses all operator certificates from before the restore.
    """
    stage = story.stage
    for operator, credential in stage.former_operators.items():
        detail = f"the certificate that {operator} had before the restore is accepted"
        expect(not stage.is_operator(credential), "right-returned", detail)
    for member in MEMBERS.values():
        stage.enrol(member)
    _admit_teams(story)


def _admit_teams(story: Story) -> None:
    stage, model = story.stage, story.model
    for team, member in MEMBERS.items():
        detail = f"{member} is in team {team} before that is admitted"
        expect(not stage.list_secrets(member), "right-returned", detail)
    rights = {
        listed["id"]: listed["command"]
        for listed in stage.call("GET", "/v1/waiting-rights")["rights"]
    }
    wanted = [
        f"team/{team}/member/{member}"
        for team, member in MEMBERS.items()
        if member not in model.removed_members
    ]
    for right in (*wanted, *[f"recovery-key/{model.keys.recovery_id}"] * bool(model.keys.recovery)):
        expect(right in rights, "right-not-listed", f"{right} is not among {sorted(rights)}")
        story.run(shlex.join(rights[right]))


def _remove_again(story: Story, node: str) -> None:
    """Remove `node` from the restored cluster, and join a new node with the same name.

    A restore brings back nodes that were evicted after the backup was made. Evicting them again
    would also start rotations, which the model does not predict before the nodes are admitted.
    """
    story.run(f"node rm {node} --force")
    story.stage.note(f"{node} joins again with an empty data directory")
    story.stage.join(node)
    story.model.nodes[node] = Node()
    # The model observes nothing between removal and join, so tell it that the task may move.
    placed = story.model.services[PLACED]
    placed.nodes = tuple(name for name in placed.nodes if name != node)


def admit(story: Story, node: str) -> None:
    """Run `node admit`, which lets `node` back into the cluster after a restore.

    If `node` is "all", every waiting node is admitted. A node that does not trust the restored
    cluster's CA is instead given a token that makes it trust that CA.
    """
    stage, recovery = story.stage, story.model.recovery
    nodes = story.model.awaited if node == "all" else story.model.awaited & {node}
    require(nodes)
    if trusting := nodes - recovery.distrusting:
        story.run(f"node admit {' '.join(sorted(trusting))}")
    for name in sorted(nodes & recovery.distrusting):
        token, node_id = f"{name}-{story.next_number()}.token", stage.node_ids()[name]
        story.run(f"node trust {name} --output {token}")
        done = stage.run_on_node(name, f"trust --token-file {token} --data-dir {{data}}")
        expect(done.code == 0, "node-cannot-return", done.stderr)
        expect(stage.node_ids()[name] == node_id, "node-cannot-return", f"{name} has a new id")
    recovery.distrusting -= nodes
    recovery.awaited -= nodes


def delay_admission(story: Story) -> None:
    """After a restore, wait as long as managers normally take to move an absent node's tasks.

    This simulates an operator who is slow to run `node admit`. It sleeps in real time, because the
    timer that moves tasks ignores the fake clock.
    """
    require(story.model.awaited and not story.has_delayed)
    story.stage.note(f"wait {DOWN_AFTER_S} s")
    time.sleep(DOWN_AFTER_S)
    story.has_delayed = True


def replace_lost(story: Story, which: str, value: str) -> None:
    """Manually rotate a secret whose version on a node is missing from the restored backup.

    Several files may have such a version, and `which` picks the "first" or the "last". If `value`
    is "surviving", that file's own value is exported from the node and stored again. Otherwise a
    new value is stored.
    """
    model, recovery = story.model, story.model.recovery
    place, held = _choose_lost(story, which)
    modelled = model.secrets[held.secret]
    typed = f"typed-{story.next_number()}"
    if value == "surviving":
        done = story.stage.run_on_node(place[0], f"export {place[1]} {place[2]} --run-dir {{run}}")
        expect(done.stdout == held.content, "wrong-export", f"{done}, expected {held.content}")
        typed = done.stdout
    if modelled.hook and typed not in story.seen.logins[modelled.name]:
        story.stage.change_redis_user(modelled.name, f">{typed}")
    line = f"secret rotate {modelled.name} - --raw --detach --format json"
    done = story.run(line + " --already-set" * modelled.hook, 0, INCOMPLETE, stdin=typed)
    if (number := json.loads(done.stdout)["version"]) != modelled.primary:
        modelled.set_by_hand(number, typed, None, model.now, time.time())
    if modelled.next_at <= time.time():  # the schedule may run now, or begin its period again
        modelled.requests.append(None)
        modelled.next_at = math.inf
    for node, service, secret, pin in model.references():
        if secret is modelled and pin is None:
            recovery.decided |= {
                (node, service, modelled.name),
                (node, service, modelled.name + PREVIOUS),
            }


def discard_lost(story: Story, which: str) -> None:
    """Use `backup lost` to discard secret versions that nodes have but the restored backup lacks.

    The nodes then get the backup's versions. `which` is "all" for every secret, or "first" or
    "last" for the secret of the first or last affected file.
    """
    recovery = story.model.recovery
    require(story.seen.lost)
    secret = None if which == "all" else _choose_lost(story, which)[1].secret
    story.run(f"backup lost --discard {secret}" if secret else "backup lost --discard-all")
    recovery.decided |= {
        place
        for place, held in recovery.files.items()
        if secret in {None, held.secret} and place[0] not in recovery.distrusting
    }


def _choose_lost(story: Story, which: str) -> tuple[Place, HeldFile]:
    require(story.model.recovery and story.model.recovery.reported())
    return {"first": min, "last": max}[which](story.model.recovery.reported().items())
