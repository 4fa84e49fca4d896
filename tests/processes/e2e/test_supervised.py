"""Managers and agents report their readiness and status to a supervisor through sd_notify."""

from pathlib import Path

from tests.harness.clusters.running import ManagerProcess, running_cluster, wait_until
from tests.harness.host.notified import notify_socket
from tests.harness.host.processes import list_children


def read_environment(pid: int) -> bytes:
    return Path(f"/proc/{pid}/environ").read_bytes()


def enable_watchdog(process: ManagerProcess, address: str) -> None:
    process.env |= {"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "30000000"}


def test_manager_and_agent_report_their_state_through_sd_notify() -> None:
    with running_cluster(agents=1, engine="etcd") as cluster:
        (manager,), (agent,) = cluster.managers, cluster.agents
        with notify_socket(cluster.base / "notify-m") as manager_socket:
            manager.stop()
            enable_watchdog(manager, manager_socket.address)
            manager.start()
            wait_until(
                lambda: "READY=1" in manager_socket.read_lines(), "a locked manager is ready"
            )
            assert manager_socket.lines[:2] == [
                "READY=1",
                "STATUS=locked; run `strongroom unlock` as root",
            ]
            manager.unlock(cluster.unlock_key)
            wait_until(
                lambda: "STATUS=serving" in manager_socket.read_lines(), "the manager serves"
            )
            assert "WATCHDOG=1" in manager_socket.lines
            (member,) = list_children(manager.pid)
            assert b"NOTIFY_SOCKET" not in read_environment(member)
            with notify_socket(cluster.base / "notify-a") as agent_socket:
                agent.stop()
                agent.env["NOTIFY_SOCKET"] = agent_socket.address
                agent.start()
                line = "STATUS=in session with a manager"
                wait_until(lambda: line in agent_socket.read_lines(), "the agent is in session")
                assert agent_socket.lines[0] == "READY=1"
                assert "WATCHDOG=1" not in agent_socket.lines
                agent.stop()
                assert agent_socket.read_lines()[-2:] == ["STOPPING=1", "STATUS=stopping"]
            manager.stop()
            assert manager_socket.read_lines()[-2:] == ["STOPPING=1", "STATUS=stopping"]
