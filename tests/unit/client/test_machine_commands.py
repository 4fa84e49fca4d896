"""A repair says on which machine to type it, in the form that works there."""

import pytest

from strongroom.cluster.client.machine_commands import (
    RUNNER_VARIABLE,
    SMALL_CLUSTER_VARIABLE,
    place_fixes,
)
from strongroom.cluster.control.rules.findings import fix
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.machine_fixes import fix_on

START = fix_on("node", ["n1", "n2"], "Start the agent", "systemctl start strongroom-agent")


@pytest.fixture(autouse=True)
def _plain_shell(monkeypatch):
    for name in (RUNNER_VARIABLE, dev_paths.VARIABLE):
        monkeypatch.delenv(name, raising=False)


def test_installed_cluster_gets_one_command_with_sudo_for_all_its_machines():
    assert place_fixes([START]) == [
        {
            "when": "On nodes n1, n2, start the agent",
            "command": "sudo systemctl start strongroom-agent",
        }
    ]


def test_runner_gets_one_command_for_each_machine(monkeypatch):
    monkeypatch.setenv(RUNNER_VARIABLE, "/lab/on")
    assert [shown["command"] for shown in place_fixes([START])] == [
        "/lab/on n1 systemctl start strongroom-agent",
        "/lab/on n2 systemctl start strongroom-agent",
    ]


def test_temporary_cluster_gets_neither_sudo_nor_a_unit(monkeypatch):
    monkeypatch.setenv(dev_paths.VARIABLE, "/dev/shm/cluster")
    doctor = fix_on("node", ["n1"], "See why", "strongroom-agent doctor")
    assert [shown["command"] for shown in place_fixes([START, doctor])] == [doctor["command"]]


@pytest.mark.parametrize(
    ("agents", "node", "command"),
    [
        ("1", "node1", "small-cluster compose restart agent"),
        ("1", "elsewhere", "sudo systemctl restart strongroom-agent"),
        ("0", "node1", "sudo systemctl restart strongroom-agent"),
    ],
)
def test_small_cluster_gets_its_own_command_only_for_an_agent_in_a_container(
    monkeypatch, agents, node, command
):
    monkeypatch.setenv(SMALL_CLUSTER_VARIABLE, agents)
    restart = fix_on("node", [node], "Restart it", "systemctl restart strongroom-agent")
    assert place_fixes([restart])[0]["command"] == command


def test_command_for_the_operators_own_context_stays_as_it_is():
    rollback = fix("Undo it", "service", "rollback", "web")
    assert place_fixes([rollback]) == [rollback]
