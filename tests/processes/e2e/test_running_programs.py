"""Stop an agent until its tasks move to another node, while its programs keep running."""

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
def run_reader(*words):
    """Start the command `words`, which must print a secret each time it gets a line of input.

    Yield a function that sends such a line and returns the printed value.
    """
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/") as program:

        def read():
            program.stdin.write(b"\n")
            program.stdin.flush()
            return program.stdout.readline().strip()

        assert read() == b"one"
        yield read


def run_under_exec(agent, service, *flags):
    words = (agent.argv[0], "exec", "--run-dir", agent.run_dir, "--service", service, *flags)
    return run_reader(*words, "--", "sh", "-c", READER, "/run/secrets")


def run_with_bind_mount(path, *flags):
    script = f"mount --bind {path} /mnt; umount -l {path}; {READER}"
    return run_reader("unshare", "--mount", *flags, "sh", "-c", script, "/mnt")


def test_reconnected_node_keeps_secret_files_that_running_programs_still_use():
    with running_cluster() as cluster, ExitStack() as programs:

        def list_mounted_services(agent):
            return {name for name in SERVICES if agent.read(name, "db")}

        def find_services_in_status(text):
            found = (finding["why"] for finding in cluster.ok("GET", "/v1/status")["findings"])
            return {why.split(text)[1].split()[0].strip(",;") for why in found if text in why}

        def fetch_volumes():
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
        container = programs.enter_context(
            run_with_bind_mount(volume["Mountpoint"], "--pid", "--fork")
        )
        program = programs.enter_context(run_under_exec(home, "program"))
        daemon = programs.enter_context(run_with_bind_mount(home.mount("daemon")))
        programs.enter_context(run_under_exec(home, "both"))
        programs.enter_context(run_under_exec(home, "job", "--job"))
        other = cluster.add_agent()

        home.stop()
        wait_until(
            lambda: list_mounted_services(other) == set(SERVICES), "the tasks have moved", 180
        )
        programs.enter_context(run_under_exec(other, "both"))
        home.start()
        wait_until(
            lambda: list_mounted_services(other) == {"daemon", "both", "job"},
            "two tasks moved back",
        )
        wait_until(
            lambda: list_mounted_services(home) == {"program", "container", "daemon"},
            "the others went",
        )
        cluster.rotate("db", b"two")
        assert program() == b"two"
        assert container() == b"two"
        assert daemon() == b"one"
        assert find_services_in_status("node n1 keeps the files of service") == {"daemon"}
        wait_until(fetch_volumes, "the volume is reported again")
        wait_until(
            lambda: find_services_in_status(without) == {"both"},
            "status names the replaced program",
        )

        home.stop()
        cluster.ok("PATCH", "/v1/nodes/n1", {"availability": "drain"})
        home.start()
        wait_until(
            lambda: find_services_in_status(without) == {"both", "program", "container"},
            "status names all",
        )
        assert program() == b""
        assert container() == b""
        assert daemon() == b""
        programs.close()
        wait_until(lambda: not find_services_in_status(without), "status names none")
