"""Creates and inspects services that are as large as the limits allow."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from tests.harness.clusters.running import AgentProcess, RunningCluster, wait_until

LARGEST_VALUE = 511_999
TIMEOUT_S = 900.0
TARGETS = tuple(f"{number:02}{'a' * 126}" for number in range(32))


def create_service(
    cluster: RunningCluster, name: str, references: Iterable[Mapping[str, Any]]
) -> None:
    """Create a service without waiting for its files."""
    cluster.ok("POST", "/v1/services", {"name": name, "references": list(references)})


def create_wide(cluster: RunningCluster, count: int) -> list[str]:
    """Create `count` services with very large definitions, and return their names.

    A node receives 180 KB for each service, because each has 32 templates that refer to 32 long
    file names.
    """
    cluster.create_secret("wide", b"x")
    text = "".join(f'{{{{ secret "{target}" }}}}' for target in TARGETS)
    cluster.ok("POST", "/v1/configs?name=wide-text&template_driver=golang", text.encode())
    references = [{"source": "wide", "target": target} for target in TARGETS]
    references += [{"source": "wide-text", "config": True, "target": f"t{n}"} for n in range(32)]
    names = [f"wide{number}" for number in range(count)]
    for name in names:
        create_service(cluster, name, references)
    return names


def create_heavy(cluster: RunningCluster, name: str, secrets: int) -> None:
    """Create a service with secrets of its own, `NAME-0` and so on, each of the largest size."""
    sources = [f"{name}-{number}" for number in range(secrets)]
    for source in sources:
        cluster.create_secret(source, make_large_value(source))
    create_service(cluster, name, ({"source": source} for source in sources))


def make_large_value(secret: str) -> bytes:
    """Return the value of maximum size that `create_heavy` stores in this secret."""
    return secret.encode().ljust(LARGEST_VALUE, b".")


def fetch_task_error(cluster: RunningCluster, service: str) -> str:
    """Return the error that `service ps` shows for a service's only task."""
    tasks = cluster.ok("GET", f"/v1/services/{service}/tasks")["tasks"]
    return str(tasks[0]["error"] or "") if tasks else ""


def await_wide(agent: AgentProcess, names: Iterable[str], value: bytes) -> None:
    """Wait until the services in `names` have `value` in their rendered templates."""
    for name in names:
        await_file(agent, name, "t31", value * len(TARGETS))


def await_file(agent: AgentProcess, service: str, target: str, content: bytes) -> None:
    """Wait until a file has this content; fail at once if the agent ends."""

    def has_content() -> bool:
        assert agent.running
        return agent.read(service, target) == content

    wait_until(has_content, f"{service} has {target}", TIMEOUT_S)


def rotate_bystander(cluster: RunningCluster, agent: AgentProcess, value: bytes) -> None:
    """Rotate the secret `key`, and wait until the service `pay` has the new value."""
    cluster.ok("POST", "/v1/secrets/key/versions", value)
    await_file(agent, "pay", "key", value)


def limit_data(agent: AgentProcess, kibibytes: int) -> None:
    """Limit an agent's memory with `ulimit -d`, beginning with its next start."""
    agent.argv[:0] = ["/bin/sh", "-c", f'ulimit -d {kibibytes} && exec "$@"', "sh"]


def read_peak_memory(agent: AgentProcess) -> str:
    """Return the peak resident memory (VmHWM) of the agent's process."""
    lines = Path(f"/proc/{agent.pid}/status").read_text().splitlines()
    return next(" ".join(line.split()[1:]) for line in lines if line.startswith("VmHWM"))
