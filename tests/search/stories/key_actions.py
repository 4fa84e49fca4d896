"""The test actions that rotate encryption keys and certificate authorities.

Such a rotation must not change any secret file. Afterwards, the cluster must report that a new
backup is needed.
"""

import json
from typing import Any, Final

from strongroom.agent.membership.identity import DataDirectory
from tests.harness.clusters.running import wait_until
from tests.search.stories.model import MEMBERS
from tests.search.stories.story import Story, expect

OPERATORS: Final = frozenset({"admin", *MEMBERS.values()})
ROTATION_S: Final = 40.0
"""The time allowed for a CA rotation, whose three steps each wait for a timer."""


def rotate_unlock_key(story: Story) -> None:
    """Run `key unlock rotate`, and check that the old unlock key and root key are given up.

    The next restart of a manager uses the new unlock key.
    """
    keys, file = story.model.keys, f"unlock-{story.next_number()}.key"
    name = story.stage.call("GET", "/v1/unlock-keys")["unlock_keys"][0]["name"]
    root_key = _read_root_key(story)
    story.run(f"key unlock rotate {name} --output {file}")
    story.run(f"key unlock verify --unlock-key-file {keys.unlock}", 1)
    keys.removed["unlock"], keys.unlock = keys.unlock, file
    _wait_for_root_key(story, root_key)


def toggle_recovery_key(story: Story) -> None:
    keys = story.model.keys
    if keys.recovery:
        root_key = _read_root_key(story)
        story.run(f"backup key rm {keys.recovery_id}")
        keys.removed["recovery"], keys.recovery = keys.recovery, None
        _wait_for_root_key(story, root_key)
    else:
        keys.recovery = f"recovery-{story.next_number()}.key"
        done = story.run(f"backup key create --output {keys.recovery} --format json")
        keys.recovery_id = json.loads(done.stdout)["id"]


def rotate_store_key(story: Story, key: str) -> None:
    """Rotate the key that encrypts the records, and also the root key if `key` is "root"."""
    if key == "record":
        story.run("key rotate")
        _make_backup_due(story)
    else:
        root_key = _read_root_key(story)
        story.run("key rotate --root --again --detach")
        _wait_for_root_key(story, root_key)


def _read_root_key(story: Story) -> dict[str, Any]:
    return story.stage.call("GET", "/v1/keys/root")


def _wait_for_root_key(story: Story, old: dict[str, Any]) -> None:
    def is_replaced() -> bool:
        new = _read_root_key(story)
        return new["step"] is None and new["replaced_at"] != old["replaced_at"]

    wait_until(is_replaced, "the root key is replaced", story.timeout_s)
    story.is_root_key_new = True
    _make_backup_due(story)


def rotate_authority(story: Story, role: str, wait: str) -> None:
    """Rotate the "control" or the "workload" CA, as selected by `role`.

    Unless `wait` is "no", wait for the rotation to finish, and check that the CA was replaced.
    """
    stage, awaited = story.stage, story.model.awaited
    old, certificates = stage.find_authorities(role), stage.read_certificates()
    done = story.run(f"ca rotate {role} --detach --format json")
    if wait == "no" or (awaited and role == "workload"):
        return
    if not _wait_for_rotation(story, role):
        return
    expect(not awaited, "rotation-ignores-node", f"it ended, and {sorted(awaited)} await admission")
    _make_backup_due(story)
    if json.loads(done.stdout)["started"]:
        new = stage.find_authorities(role)
        expect(len(new) == 1 and new != old, "false-success", f"authorities {old} became {new}")
        for node in story.model.nodes_of(story.model.services["web"]) if role == "workload" else ():
            is_replaced = stage.read_certificates()[node].authority != certificates[node].authority
            expect(is_replaced, "false-success", f"web on {node} trusts the old authority")


def rotate_root_authority(story: Story, wait: str) -> None:
    """Run `ca rotate root`, and check that it creates a new root CA.

    The command may refuse while a CA is already being rotated. Unless `wait` is "no", also wait for
    the rotation to finish, and check that the nodes trust the new root.
    """
    stage, roles = story.stage, ("control", "workload")
    old, was_rotating = stage.find_authorities("root"), any(map(stage.find_rotation, roles))
    node_roots, certificates = _read_node_roots(story), stage.read_certificates()
    codes = (0, 1) if was_rotating else (0,)
    done = story.run("ca rotate root --yes --detach --format json", *codes)
    is_started = done.code == 0 and json.loads(done.stdout)["started"]
    new = stage.find_authorities("root")
    expect(len(new) == 1 and (new != old) == is_started, "false-success", f"{old} became {new}")
    expect(is_started or was_rotating, "false-success", "no new root, although no rotation ran")
    if not is_started or wait == "no" or story.model.awaited:
        return
    for role in roles:
        _wait_for_rotation(story, role)
    _make_backup_due(story)
    for node in story.model.nodes_of(story.model.services["web"]):
        has_new_root = _read_node_roots(story)[node] != node_roots[node]
        is_replaced = stage.read_certificates()[node].authority != certificates[node].authority
        expect(has_new_root and is_replaced, "false-success", f"{node} trusts an old authority")


def _read_node_roots(story: Story) -> dict[str, str]:
    return {
        name: DataDirectory(agent.data_dir).fetch_identity().bundle.root_digest()
        for name, agent in story.stage.agents.items()
    }


def _wait_for_rotation(story: Story, role: str) -> bool:
    """Wait for the rotation of the CA selected by `role`, and return whether it finished.

    Returns False if the rotation is blocked by nodes that still need `node admit` after a restore.
    """
    stage, awaited = story.stage, story.model.awaited

    def is_finished_or_blocked() -> bool:
        row = stage.find_rotation(role)
        waiting = {member["name"] for member in row["waiting"]} if row else set()
        for operator in sorted(waiting & OPERATORS):
            stage.run("secret ls", by=operator)  # any command renews their certificate
        return row is None or (bool(waiting) and waiting <= awaited)

    wait_until(
        is_finished_or_blocked, f"the {role} authority is replaced", ROTATION_S + story.timeout_s
    )
    return stage.find_rotation(role) is None


def _make_backup_due(story: Story) -> None:
    story.model.is_backup_due = bool(story.backups)
