"""An agent is away until its tasks have moved, while programs and a container run on."""

import asyncio
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.harness.clusters.running import running_cluster, wait_until
from tests.servers.agent.features.volume_plugin.engine import call

pytestmark = pytest.mark.needs_root

SERVICES = ("program", "container", "daemon", "both", "job")
READER = 'while read -r _; do echo "$(cat "$0/db" 2>/dev/null)"; done'


@contextmanager
def reader(*words):
    """Run a program; yield a function that has it read its file."""
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/") as program:

        def read():
            program.stdin.write(b"\n")
            program.stdin.flush()
            return program.stdout.readline().strip()

        assert read() == b"one"
        yield read


def under_exec(agent, service, *flags):
    words = (agent.argv[0], "exec", "--run-dir", agent.run_dir, "--service", service, *flags)
    return reader(*words, "--", "sh", "-c", READER, "/run/secrets")


def bound(path, *flags):
    script = f"mount --bind {path} /mnt; umount -l {path}; {READER}"
    return reader("unshare", "--mount", *flags, "sh", "-c", script, "/mnt")


def test_files_stay_where_they_are_used():
    with running_cluster() as cluster, ExitStack() as programs:

        def holding(agent):
            return {name for name in SERVICES if agent.read(name, "db")}

        def named(text):
            found = (one["why"] for one in cluster.ok("GET", "/v1/status")["findings"])
            return {why.split(text)[1].split()[0].strip(",;") for why in found if text in why}

        def volumes():
            return cluster.ok("GET", "/v1/services/container/tasks")["tasks"][0]["volumes"]

        plugin, without = (
            cluster.base / "plugin.sock",
            "on node n1 runs without the files of service",
        )
        home = cluster.add_agent(flags=("--docker-plugin", str(plugin)))
        cluster.create_secret("db", b"one")
        for uid, name in enumerate(SERVICES, 24_201):
            cluster.create_service(name, uid, "db")
        asyncio.run(call(plugin, "VolumeDriver.Create", Name="container"))
        volume = asyncio.run(call(plugin, "VolumeDriver.Mount", Name="container", ID="4f"))
        container = programs.enter_context(bound(volume["Mountpoint"], "--pid", "--fork"))
        program = programs.enter_context(under_exec(home, "program"))
        daemon = programs.enter_context(bound(home.mount("daemon")))
        programs.enter_context(under_exec(home, "both"))
        programs.enter_context(under_exec(home, "job", "--job"))
        other = cluster.add_agent()

        home.stop()
        wait_until(lambda: holding(other) == set(SERVICES), "the tasks have moved", 180)
        programs.enter_context(under_exec(other, "both"))
        home.start()
        wait_until(lambda: holding(other) == {"daemon", "both", "job"}, "two tasks moved back")
        wait_until(lambda: holding(home) == {"program", "container", "daemon"}, "the others went")
        cluster.rotate("db", b"two")
        assert program() == b"two"
        assert container() == b"two"
        assert daemon() == b"one"
        assert named("node n1 keeps the files of service") == {"daemon"}
        wait_until(volumes, "the volume is reported again")
        wait_until(lambda: named(without) == {"both"}, "status names the replaced program")

        home.stop()
        cluster.ok("PATCH", "/v1/nodes/n1", {"availability": "drain"})
        home.start()
        wait_until(lambda: named(without) == {"both", "program", "container"}, "status names all")
        assert program() == b""
        assert container() == b""
        assert daemon() == b""
        programs.close()
        wait_until(lambda: not named(without), "status names none")
