"""Test actions that inject faults which stay active during later steps.

These actions work only on the simulated cluster.
"""

import time
from typing import Final

from tests.search.stories.model import NODES, Service
from tests.search.stories.outage_promises import FAILOVER_S
from tests.search.stories.outages import Fault
from tests.search.stories.story import Story, require

LEASED: Final = "till"
_LEASE_OVER_S: Final = 32
"""The time to wait until the shortest file lease in these tests (30 s) has expired."""


def toggle_lease(story: Story, secret: str, seconds: str) -> None:
    """Create a service that uses `secret` with a lease of `seconds`, or remove it if it exists.

    The service runs on every node, and its name is in `LEASED`.
    """
    model = story.model
    if LEASED in model.services:
        story.run(f"service rm {LEASED}")
        del model.services[LEASED]
        return
    team = model.secrets[secret].team
    story.run_and_wait(
        f"service create {LEASED} -l team={team} --global "
        f"--secret source={secret},on-lease-loss=wipe,lease={seconds}s"
    )
    model.services[LEASED] = Service(team, NODES, {secret: None}, lease_s=float(seconds))


def fail_manager(story: Story, which: str, how: str, seconds: str) -> None:
    """Make a manager fail, and then wait for `seconds`.

    The step is skipped if the cluster would lose its majority. `how` names the fault, such as
    "stopped" or "lagging". `which` selects the manager in one of three ways:

    - A manager's name selects that manager.
    - A node's name selects the manager to which the node is connected.
    - "duties" selects the manager that runs the background jobs.
    """
    stage, failed = story.stage, story.model.outages.managers
    name = stage.find_duty_holder() if which == "duties" else story.seen.sessions.get(which, which)
    require(name in stage.addresses and name not in failed)
    require(2 * (len(failed) + 1) < len(stage.addresses))
    stage.fail(name, how)
    failed[name] = Fault(how, time.monotonic())
    wait(story, seconds)


def repair_manager(story: Story) -> None:
    failed = story.model.outages.managers
    require(failed)
    name = next(iter(failed))
    story.stage.repair(name)
    del failed[name]


def interrupt_manager(story: Story, node: str, how: str, seconds: str) -> None:
    """Make the manager that serves `node` fail, wait for `seconds`, and repair the manager.

    `how` is "stopped", or "cut" to cut it off from the other managers.
    """
    require(not story.model.outages.managers)
    fail_manager(story, node, how, seconds)
    repair_manager(story)


def fail_site(story: Story, node: str, how: str) -> None:
    """Simulate the loss of a data centre: `node` and the manager that serves it both fail.

    The manager therefore cannot report that the node is gone. `how` is "stopped" or "isolated".
    """
    model = story.model
    require(not model.nodes[node].evicted and node not in model.away and model.redis_runs)
    fail_manager(story, node, how, "0")
    fail_nodes(story, node, how, "65")


def lose_majority(story: Story, seconds: str) -> None:
    """Cut all managers off from each other for `seconds`."""
    stage, outages = story.stage, story.model.outages
    require(not outages.managers)
    for name in stage.addresses:
        stage.fail(name, "cut")
    wait(story, seconds)
    for name in stage.addresses:
        stage.repair(name)
    outages.returning |= {*NODES}
    story.wait_until_stable(after_s=FAILOVER_S)


def toggle_slow_disks(story: Story) -> None:
    outages = story.model.outages
    outages.has_slow_disks = not outages.has_slow_disks
    story.stage.set_sync_time(0.6 * outages.has_slow_disks)


def fail_nodes(story: Story, nodes: str, how: str, seconds: str) -> None:
    """Make some nodes fail, and then wait for `seconds`.

    `nodes` has their names, such as "n1+n2". `how` is "stopped" to stop their agents, or "isolated"
    to cut them off from the network.
    """
    model = story.model
    names = [node for node in nodes.split("+") if not model.nodes[node].evicted]
    require(names and not model.away & {*names} and model.redis_runs)
    for name in names:
        story.stage.fail(name, how)
        files = {at: content for at, content in story.stage.read_files().items() if at[0] == name}
        model.outages.nodes[name] = Fault(how, time.monotonic(), files)
    first_s = min(int(seconds), _LEASE_OVER_S)
    wait(story, str(first_s))
    story.wait_until_stable()
    wait(story, str(int(seconds) - first_s))


def repair_nodes(story: Story) -> None:
    outages = story.model.outages
    require(outages.nodes)
    for name in outages.nodes:
        story.stage.repair(name)
    outages.returning |= outages.nodes.keys()
    outages.nodes.clear()
    story.wait_until_stable(after_s=FAILOVER_S)


def wait(story: Story, seconds: str) -> None:
    """Sleep for `seconds`; unlike `pass_time`, this also advances the cluster's timers."""
    if int(seconds):
        story.stage.note(f"wait {seconds} s")
        time.sleep(int(seconds))
