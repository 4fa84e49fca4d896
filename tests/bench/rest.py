"""Processor time of a cluster in which nothing changes, while its services' health is checked."""

import contextlib
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Final

from tests.bench.stage import SECRET, UID, processor_s
from tests.support.processes import children_of
from tests.support.running import Process, RunningCluster, wait_until

SERVICES: Final = 10


class _Healthy(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()


@contextlib.contextmanager
def checked_services(cluster: RunningCluster) -> Iterator[None]:
    """Run ten healthy services: four with a URL check, three with a command check and three with
    a process check, at the default interval."""
    with HTTPServer(("127.0.0.1", 0), _Healthy) as server, contextlib.ExitStack() as stack:
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}/"
        checks = ({"url": url}, {"command": ["/bin/true"]}, {"process": True})
        cluster.create_secret(SECRET, b"value")
        names = [f"checked-{number}" for number in range(SERVICES)]
        for number, name in enumerate(names):
            draft = {
                "name": name, "uid": UID + number, "gid": UID + number,
                "references": [{"source": SECRET}], "health": checks[number % len(checks)],
            }  # fmt: skip
            cluster.ok("POST", "/v1/services", draft)
            stack.callback(_start_program(cluster, name).kill)
        wait_until(lambda: _are_healthy(cluster, names), "every service is healthy")
        yield
        assert _are_healthy(cluster, names)


def _start_program(cluster: RunningCluster, service: str) -> Process:
    (agent,) = wait_until(
        lambda: [agent for agent in cluster.agents if agent.read(service, SECRET)],
        f"{service} has its file",
    )
    argv = [agent.argv[0], "exec", "--run-dir", str(agent.run_dir), "--service", service]
    program = Process(service, [*argv, "--", "sleep", "1d"], agent.base / "exec.log", cluster.env)
    program.start()
    return program


def _are_healthy(cluster: RunningCluster, services: list[str]) -> bool:
    tasks = (cluster.ok("GET", f"/v1/services/{name}/tasks")["tasks"][0] for name in services)
    return all(task["health"] == "healthy" for task in tasks)


def used_by_part_s(cluster: RunningCluster) -> dict[str, float]:
    """Return the processor time that each part of a cluster took so far."""
    managers = [manager.pid for manager in cluster.managers]
    agents = [agent.pid for agent in cluster.agents]
    return {
        "managers": sum(map(processor_s, managers)),
        "etcd": sum(processor_s(child) for pid in managers for child in children_of(pid)),
        "agents": sum(map(processor_s, agents)),
        "commands": sum(processor_s(pid, of_children=True) for pid in agents),
    }
