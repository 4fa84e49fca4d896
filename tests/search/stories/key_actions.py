"""Rotations of keys and authorities. No file changes, and each makes a new backup due."""

import json
from typing import Final

from tests.harness.running import wait_until
from tests.search.stories.model import MEMBERS
from tests.search.stories.story import Story, expect

OPERATORS: Final = frozenset({"admin", *MEMBERS.values()})
ROTATION_S: Final = 40.0
"""Three steps of an authority's rotation, which wait on timers."""


def rotate_unlock_key(story: Story) -> None:
    """`key unlock rotate`: the old key is refused; the next restart uses the new one."""
    keys, file = story.model.keys, f"unlock-{story.next_number()}.key"
    name = story.stage.call("GET", "/v1/unlock-keys")["unlock_keys"][0]["name"]
    story.run(f"key unlock rotate {name} --output {file}")
    story.run(f"key unlock verify --unlock-key-file {keys.unlock}", 1)
    keys.removed["unlock"], keys.unlock = keys.unlock, file
    _make_backup_due(story)


def toggle_recovery_key(story: Story) -> None:
    keys = story.model.keys
    if keys.recovery:
        story.run(f"backup key rm {keys.recovery_id}")
        keys.removed["recovery"], keys.recovery = keys.recovery, None
    else:
        keys.recovery = f"recovery-{story.next_number()}.key"
        done = story.run(f"backup key create --output {keys.recovery} --format json")
        keys.recovery_id = json.loads(done.stdout)["id"]


def rotate_store_key(story: Story, key: str) -> None:
    """`key rotate`: the record key, or the root key too."""
    if key == "record":
        story.run("key rotate")
    else:
        story.run("key rotate --root --again --detach")
        wait_until(lambda: story.stage.call("GET", "/v1/keys/root")["step"] is None, "a root key")
        story.increment_base = None
    _make_backup_due(story)


def rotate_authority(story: Story, role: str, wait: str) -> None:
    """`ca rotate`. Without the wait, the story goes on during the rotation."""
    stage, awaited = story.stage, story.model.awaited
    old, certificates = stage.find_authorities(role), stage.read_certificates()
    done = story.run(f"ca rotate {role} --detach --format json")
    if wait == "no" or (awaited and role == "workload"):
        return

    def is_as_far_as_it_gets() -> bool:
        row = stage.find_rotation(role)
        waiting = {one["name"] for one in row["waiting"]} if row else set()
        for operator in sorted(waiting & OPERATORS):
            stage.run("secret ls", by=operator)  # any command renews their certificate
        return row is None or (bool(waiting) and waiting <= awaited)

    wait_until(
        is_as_far_as_it_gets, f"the {role} authority is replaced", ROTATION_S + story.patience_s
    )
    if stage.find_rotation(role) is not None:
        return
    expect(not awaited, "rotation-ignores-node", f"it ended, and {sorted(awaited)} await admission")
    _make_backup_due(story)
    if json.loads(done.stdout)["started"]:
        new = stage.find_authorities(role)
        expect(len(new) == 1 and new != old, "false-success", f"authorities {old} became {new}")
        for node in story.model.nodes_of(story.model.services["web"]) if role == "workload" else ():
            is_replaced = stage.read_certificates()[node].authority != certificates[node].authority
            expect(is_replaced, "false-success", f"web on {node} trusts the old authority")


def _make_backup_due(story: Story) -> None:
    story.model.is_backup_due = bool(story.backups)
