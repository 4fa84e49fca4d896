"""A program that keeps reading its secret while the test disturbs its agent."""

from tests.harness.clusters.running import AgentProcess, Process, RunningCluster

PYTHON = "/usr/bin/python3"
_READER = """
import os, signal, time
told = 0
def take(number, frame):
    global told
    told += 1
signal.signal(signal.SIGHUP, take)
while True:
    try:
        value = open("/run/secrets/{name}", "rb").read().decode()
    except OSError as error:
        value = f"error {{error.errno}}"
    print(os.getpid(), os.getuid(), told, value, flush=True)
    time.sleep(0.02)
"""


class Service(Process):
    """A program under `strongroom-agent exec` that prints its secret in a loop."""

    def __init__(self, cluster: RunningCluster, agent: AgentProcess, name: str, file: str) -> None:
        argv = [
            agent.argv[0], "exec", "--service", name,
            "--run-dir", str(agent.run_dir), "--",
            PYTHON, "-I", "-c", _READER.format(name=file),
        ]  # fmt: skip
        super().__init__(name, argv, cluster.base / f"{name}.log", cluster.env)

    def lines(self) -> list[list[str]]:
        """Return the program's output lines, each as [pid, uid, number of SIGHUPs, value]."""
        return [line.split(" ", 3) for line in self.text().splitlines()]

    def values(self) -> list[str]:
        """Return the values that the program has read, without consecutive duplicates."""
        seen: list[str] = []
        for *_, value in self.lines():
            if seen[-1:] != [value]:
                seen.append(value)
        return seen
