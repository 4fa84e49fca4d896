"""When a rotation restarts a container, the sidecars that share its namespaces keep working.

The tests check TCP connections, System V and POSIX shared memory, and each container's number of
starts. The `new-docker` test suite also runs this file.
"""

import re
import time

import pytest

from strongroom.agent.features.volume_plugin.engine import START_TIMEOUT_S
from strongroom.agent.features.volume_plugin.restarts import FIRST_PAUSE_S
from tests.harness.clusters.running import wait_until
from tests.harness.containers import socket_unit
from tests.harness.containers.stale_files import IMAGE, fetch_short_id

PROGRAM = """\
import os, signal, socket, sys, time

def stop(*_):
    print("stop", flush=True)
    while os.path.exists("/linger"):
        time.sleep(0.1)
    sys.exit()

signal.signal(signal.SIGTERM, stop)
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
print("start", flush=True)
while True:
    server.accept()[0].close()
"""
VOLUME = "-v web:/run/secrets"
OTHER_VOLUME = "-v other:/run/secrets"


class Site:
    def __init__(self, machine):
        self.machine = machine
        self.ports = {}

    def create(self, name, flags):
        self.ports[name] = 9000 + len(self.ports)
        network = "" if "--network" in flags else "--network none"
        self.machine.ok(
            f"docker create --name {name} --stop-timeout 80 -e PORT={self.ports[name]}"
            f' {network} {flags} {IMAGE} python3 -Sc "$(cat)"',
            PROGRAM,
        )

    def start(self, **containers):
        for name, flags in containers.items():
            if name not in self.ports:
                self.create(name, flags)
            self.machine.ok(f"docker start {name}")
        self.assert_starts(**dict.fromkeys(containers, 1))

    def rotate(self, flags=""):
        return self.machine.run(f"strongroom secret rotate key --generate password {flags}")

    def count(self, name, line):
        return self.machine.ok(f"docker logs {name}").split().count(line)

    def assert_starts(self, **expected):
        def observe():
            return {name: self.count(name, "start") for name in expected}

        try:
            wait_until(lambda: observe() == expected, "the starts", 60)
        finally:
            assert observe() == expected

    def reaches(self, client, server):
        connect = f"bash -c ': </dev/tcp/127.0.0.1/{self.ports[server]}'"
        return self.machine.run(f"docker exec {client} {connect}").returncode == 0

    def shares_memory(self, reader, writer):
        written = self.machine.ok(
            f"docker exec {writer} sh -c 'ipcmk -M 1 >/dev/null; ipcs -m | tee /dev/shm/list'"
        )
        read = self.machine.run(f"docker exec {reader} sh -c 'ipcs -m; cat /dev/shm/list'")
        # With `--ipc host`, the file would outlive the container.
        self.machine.ok(f"docker exec {writer} rm /dev/shm/list")
        return read.stdout == 2 * written

    def get_status(self):
        done = self.machine.run("strongroom status")
        return done.stdout + done.stderr

    def wait_for_pending_restart(self, name):
        finding = f"{fetch_short_id(self.machine, name)}.* was not restarted"
        wait_until(lambda: re.search(finding, self.get_status()), "a finding", 60)

    def wait_until_all_restarted(self):
        wait_until(lambda: "not restarted" not in self.get_status(), "no finding", 60)


@pytest.fixture
def site(machine):
    machine.ok("strongroom secret create key --generate password")
    for name in ("web", "other"):
        machine.ok(
            f"strongroom service create {name} --secret key\n"
            f"docker volume create -d strongroom -o on-change-restart=true -o wait=0 {name}"
        )
    yield Site(machine)
    machine.run("docker ps -aq | xargs -r docker rm -f")
    machine.ok("strongroom service rm web other; strongroom secret rm key")


def test_rotation_restarts_containers_and_their_sidecars_in_dependency_order(site):
    # Docker replaces a name by the id, unless the container does not exist yet.
    site.create("named", "--network container:vpn")
    site.start(vpn=f"{VOLUME} --network bridge --ipc shareable", db=f"{VOLUME} --ipc shareable")
    site.start(
        named="",
        middle=f"--network container:{fetch_short_id(site.machine, 'vpn')} --ipc shareable",
        last="--network container:middle",
        memory="--ipc container:vpn",
        mixed=f"{OTHER_VOLUME} --ipc container:middle",
        both=f"{VOLUME} --network container:vpn --ipc container:db",
        profiler=f"{OTHER_VOLUME} --pid container:vpn --network container:last",
    )
    done = site.rotate("--timeout 3m")
    assert done.returncode == 0, done.stderr
    for name in ("named", "middle", "last", "both", "profiler"):
        assert site.reaches(name, "vpn"), name
    for reader, writer in {"memory": "vpn", "mixed": "middle", "both": "db"}.items():
        assert site.shares_memory(reader, writer), reader
    site.assert_starts(**dict.fromkeys(site.ports, 2))


def test_rotation_does_not_restart_sidecars_unnecessarily(site):
    """A sidecar needs a restart only if a namespace that it shares is recreated."""
    site.start(
        owner="--ipc shareable",
        guest=f"{VOLUME} --network container:owner --ipc container:owner",
        behind="--network container:guest --ipc container:guest",
        on_host=f"{VOLUME} --network host --ipc host",
        via_host="--network container:on_host --ipc container:on_host",
    )
    assert site.rotate().returncode == 0
    site.assert_starts(owner=1, guest=2, behind=1, on_host=2, via_host=1)
    for pair in (("behind", "guest"), ("via_host", "on_host")):
        assert site.reaches(*pair) is True
        assert site.shares_memory(*pair) is True


def test_pending_sidecar_restarts_survive_agent_crash_and_unreachable_docker(site):
    machine, joins = site.machine, "--network container:vpn"
    site.start(vpn=f"{VOLUME} --ipc shareable", memory="--ipc container:vpn")
    site.start(client=joins, stopped=joins, by_hand=joins, profiler=f"{joins} --pid container:vpn")
    machine.ok("docker exec vpn touch /linger")
    site.rotate("--detach")
    wait_until(lambda: site.count("vpn", "stop"), "the restart has begun")
    machine.stop_agent("KILL")
    machine.start_agent(("--engine-socket", "/run/late.sock"))
    try:
        machine.run("docker exec vpn rm /linger")
        site.assert_starts(vpn=2)
        assert not site.reaches("client", "vpn")
        assert not site.shares_memory("memory", "vpn")
        machine.ok("docker stop stopped; docker restart by_hand")
        wait_until(lambda: "late.sock" in site.get_status(), "a finding", 60)
    finally:
        machine.ok("ln -s docker.sock /run/late.sock")
    site.wait_until_all_restarted()
    site.assert_starts(vpn=2, memory=2, client=2, stopped=1, by_hand=2, profiler=2)
    assert all(site.reaches(name, "vpn") for name in ("client", "by_hand", "profiler"))
    assert site.shares_memory("memory", "vpn")


def test_container_with_a_long_grace_period_gets_one_stop_request(site):
    """Neither the time that a start may take nor a crash of the agent leads to a second one."""
    machine = site.machine
    site.start(worker=f"{VOLUME} --stop-timeout 600")
    machine.ok("docker exec worker touch /linger")
    site.rotate("--detach")
    wait_until(lambda: site.count("worker", "stop"), "the restart has begun")
    time.sleep(START_TIMEOUT_S + 2 * FIRST_PAUSE_S)
    assert "not restarted" not in site.get_status()
    machine.stop_agent("KILL")
    machine.start_agent()
    wait_until(lambda: "was asked to stop" in site.get_status(), "a finding", 60)
    machine.run("docker exec worker rm /linger")
    site.assert_starts(worker=2)
    site.wait_until_all_restarted()
    assert site.count("worker", "stop") == 1


def test_agent_restarts_the_sidecars_of_a_held_container_that_it_starts(site):
    machine = site.machine
    machine.ok(
        "strongroom service create plain --secret key\n"
        "docker volume create -d strongroom -o wait=0 plain"
    )
    site.start(
        vpn="-v plain:/run/secrets --ipc shareable",
        client="--network container:vpn",
        memory="--ipc container:vpn",
        failed="--ipc container:vpn",
        stopped="--ipc container:vpn",
    )
    machine.ok("docker stop failed stopped vpn; strongroom service rm plain")
    wait_until(lambda: "plain" not in machine.ok("ls /run/strongroom-agent/secrets"), "no files")
    assert "is held" in machine.run("docker start vpn").stderr
    assert machine.run("docker start failed").returncode != 0
    machine.ok("strongroom service create plain --secret key")
    try:
        site.assert_starts(vpn=2, client=2, memory=2, failed=2, stopped=1)
        assert site.reaches("client", "vpn")
        assert site.shares_memory("memory", "vpn")
    finally:
        machine.ok("strongroom service rm plain")


def test_manually_starting_a_failed_container_also_restarts_its_sidecar(site):
    site.start(vpn=VOLUME, client="--network container:vpn")
    site.machine.ok("docker exec vpn mv /usr/bin/python3 /python3")
    assert site.rotate().returncode == 6
    site.machine.ok("strongroom secret rollback key")
    site.wait_for_pending_restart("client")
    site.machine.ok("docker cp vpn:/python3 - >saved; docker cp - vpn:/usr/bin <saved")
    site.machine.ok(re.search(r"'(docker start .*?)'", site.get_status())[1])
    site.wait_until_all_restarted()
    site.assert_starts(vpn=2, client=2)
    assert site.reaches("client", "vpn")


def test_sidecar_is_restarted_if_its_main_container_crashes_just_after_a_rotation(site):
    site.start(vpn=f"{VOLUME} --restart always", client="--network container:vpn")
    site.rotate("--detach")
    site.assert_starts(vpn=2, client=2)
    site.machine.ok(f"sleep 2; kill -KILL {site.machine.state('vpn')['Pid']}")
    site.assert_starts(vpn=3, client=3)
    assert site.reaches("client", "vpn")


def test_hanging_unrelated_docker_plugin_does_not_block_starting_a_container_and_sidecar(site):
    """If Strongroom made Docker query other volume plugins, a dead plugin would delay container
    starts by 15 s. A delay is hard to test for, so the test installs a plugin that hangs: any query
    to it would keep the containers from starting.
    """
    machine, path = site.machine, "/run/docker/plugins/dead.sock"
    site.start(
        vpn=f"{VOLUME} --ipc shareable", client="--network container:vpn --ipc container:vpn"
    )
    pid = machine.ok(
        f"python {socket_unit.__file__} {path} sh -c 'echo $$; exec sleep 600 >&- 2>&-'"
    )
    try:
        machine.ok("strongroom service rm web")
        wait_until(lambda: "is held" in machine.state("vpn")["Error"], "the hold")
        machine.ok("strongroom service create web --secret key --detach")
        site.assert_starts(vpn=2, client=2)
        assert site.reaches("client", "vpn") is True
        assert site.shares_memory("client", "vpn") is True
        assert machine.run("timeout 1 docker volume ls").returncode == 124
    finally:
        machine.ok(f"rm {path}; kill {pid}")
