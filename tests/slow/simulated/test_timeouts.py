"""`--timeout` bounds every command's wait, also if managers freeze. The time is simulated."""

import asyncio
import ssl
import time
from unittest import mock

import pytest

from tests.harness.simulation.trials import prepare
from tools.docs_commands import actions_of, leaves, operator_parsers

__all__ = ["prepare"]

TIMEOUT_S, LATE_S = 6, 5
UPDATE = "service update web --secret-add source=web-v,target=W"
IMPORT = "secret import new.env --service web --rotate"
WAITS = {
    # command: the change that the cluster is prepared for, and any earlier commands
    "secret create other --generate password --hook party": ("hook",),
    "secret rotate web-v new": ("rotate",),
    "secret rotate web-v --generate": ("hook",),
    "secret rollback web-v": ("secret-rollback",),
    IMPORT: ("import",),
    f"{IMPORT} --quiet": ("import", f"{IMPORT} --detach"),
    "service create other --secret web-v --volume": ("rotate",),
    UPDATE: ("rotate",),
    f"{UPDATE} --quiet": ("rotate", f"{UPDATE} --detach"),
    "service rollback web": ("service-rollback",),
    "rollout wait {1}": ("rollout-rollback",),
    "rollout resume {1}": ("rollout-rollback", "rollout pause {1}"),
    "rollout rollback {1}": ("rollout-rollback",),
    "node evict n1 --rotate": ("hook",),
    "manager rm m3": ("rotate",),
    "compose --project-name=shop up db --service=db --node=n1 --secret=web-v": ("rotate",),
}
IN_GATE = {UPDATE, "secret rotate web-v --generate", "node evict n1 --rotate"}
HOOK_CALL = "strongroom.cluster.hook.hooks.Hooks.call"


async def hang(*_args, **_more):
    await asyncio.Future()


def run_until_timeout(trial, line):
    began_s = time.monotonic()
    done = trial.run(f"{line} --timeout={TIMEOUT_S}s")
    assert time.monotonic() - began_s <= TIMEOUT_S + LATE_S, done
    return done


def run_frozen(trial, line, managers, after_s):
    members = trial.cluster.members
    isolated = members.loop.network.isolated
    members.loop.call_later(after_s, isolated.update, managers)
    send = ssl.SSLSocket.send

    def send_noted(connection, *args):
        members.loop.network.note_blocking_client(connection)
        return send(connection, *args)

    try:
        with mock.patch.object(ssl.SSLSocket, "send", send_noted):
            return run_until_timeout(trial, line)
    finally:
        isolated.clear()


def prefer_m1(trial):
    context = trial.run_ok("context ls -q").strip()
    trial.run_ok(f"context use {context} --manager {trial.cluster.managers[0].api}")


def test_timeout_tests_cover_every_command_with_a_timeout_flag():
    offered = {
        tuple(parser.prog.split()[1:])
        for command in operator_parsers()
        for parser, _ in leaves(*command)
        if any("--timeout" in action.option_strings for action in actions_of(parser))
    }
    listed = {tuple(word for word in line.split() if word[0] != "-")[:2] for line in WAITS}
    # `compose adopt` needs Docker, and waits with the code of `compose up`. `backup lost` needs a
    # restore; test_repairs_restore.py tests its timeout, but not with frozen managers.
    assert offered == listed | {("compose", "adopt"), ("backup", "lost")}


@pytest.mark.parametrize(
    ("line", "managers"),
    [
        pytest.param(line, count, marks=() if count == 3 and line in IN_GATE else pytest.mark.long)
        for line in WAITS
        for count in (1, 3)
        if count == 3 or not line.startswith("manager")
    ],
)
def test_command_obeys_its_timeout_when_all_managers_are_frozen(
    prepare, monkeypatch, line, managers
):
    change, *earlier = WAITS[line]
    trial = prepare(f"{change} none unchecked", managers)
    # Whatever a command waits for does not happen: the node, the hook and etcd are slow.
    trial.agent.stop()
    monkeypatch.setattr(HOOK_CALL, hang)
    monkeypatch.setattr("tests.harness.simulation.shared_engine._Membership.remove_member", hang)
    for command in earlier:
        trial.run_ok(command)
    done = run_frozen(trial, line, {"m1", "m2", "m3"}, after_s=1)
    assert "no manager" in done.stdout + done.stderr, done
    assert done.code == (5 if line.startswith(("compose", "service create")) else 4), done


def test_command_only_warns_if_the_manager_freezes_after_the_update_is_applied(prepare):
    done = run_frozen(prepare("rotate none unchecked"), UPDATE, {"m1"}, after_s=4)
    assert done.code == 0
    assert "not yet proven" in done.stderr


def test_rotation_progress_comes_from_another_manager_if_the_first_freezes(prepare, monkeypatch):
    trial = prepare("hook none unchecked", 3)
    prefer_m1(trial)
    monkeypatch.setattr(HOOK_CALL, hang)
    done = run_frozen(trial, "secret rotate web-v --generate", {"m1"}, after_s=1)
    assert done.code == 4, done
    assert "waiting for its hook to add the value" in done.stderr, done


def test_one_timeout_covers_all_rollouts_started_by_a_secret_import(prepare):
    trial = prepare("import none unchecked")
    for value in ("old", "new"):
        (trial.shell.home / f"{value}.env").write_text("".join(f"{k}={value}\n" for k in "ABC"))
    trial.run_ok("secret import old.env")
    members = trial.cluster.members
    nodes = {name: trial.cluster.add_agent().name for name in "abc"}
    for name, node in nodes.items():
        trial.run_ok(f"service create {name} --secret {name} --constraint node.name=={node}")
    for turn, node in enumerate(nodes.values(), 1):
        members.loop.network.isolated.add(node)
        members.loop.call_later(turn * 5, members.loop.network.isolated.discard, node)
    assert run_until_timeout(trial, "secret import new.env --rotate").code == 4


def test_zero_timeout_does_not_cancel_storing_a_rotated_secret(prepare):
    trial = prepare("rotate none unchecked")
    engine = trial.cluster.members.engine("m1")
    engine.switch(cut_off=True)
    trial.cluster.members.loop.call_later(8, lambda: engine.switch(cut_off=False))
    assert trial.run("secret rotate web-v new --timeout 0s").code == 4
    assert len(trial.shell.json("secret", "inspect", "web-v")["versions"]) == 2


@pytest.mark.parametrize("is_applied", [False, True])
def test_rotation_is_stored_exactly_once_even_if_an_etcd_member_freezes(
    prepare, monkeypatch, is_applied
):
    trial = prepare("rotate none unchecked", 3)
    prefer_m1(trial)
    engine = trial.cluster.members.engine("m1")
    monkeypatch.setattr(engine, "status", hang)
    engine.late_writes.append(0.1 if is_applied else 12)
    trial.cluster.members.loop.call_later(0.2, lambda: engine.switch(cut_off=True))
    began_s = time.monotonic()
    trial.run_ok("secret rotate web-v new --detach")
    assert 4 < time.monotonic() - began_s < 8
    time.sleep(8)
    engine.switch(cut_off=False)
    time.sleep(5)
    assert len(trial.shell.json("secret", "inspect", "web-v")["versions"]) == 2
    at_m1 = trial.cluster.managers[:1]
    assert trial.cluster.call("POST", "/v1/secrets?name=back", b"v", managers=at_m1).status == 201
