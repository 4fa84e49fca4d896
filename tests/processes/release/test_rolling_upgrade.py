"""Three machines of the previous release are upgraded one by one, while programs use their secrets.

Each machine has a manager and an agent. The tests are the steps of one upgrade, and run in order.
"""

import contextlib
import itertools
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import RunningCluster, empty_cluster, wait_until
from tests.harness.release.comparison import find_regressions
from tests.harness.release.everything import REKEYED_FIELDS, inspect_all_objects
from tests.harness.release.releases import (
    NEW,
    PREVIOUS,
    Release,
    ReleaseCluster,
    ReleaseShell,
    switch_release,
)
from tests.processes.release.fixtures import ClusterFactory

pytestmark = pytest.mark.needs_root

LONGEST_PAUSE_S = 15
READER = """
import pathlib, ssl, time
files = pathlib.Path("/run/secrets")
while True:
    try:
        assert (files / "pin").read_text().startswith("pin-")
        assert (files / "till.conf").read_text().startswith("<pin-")
        one = (files / "..data").resolve()  # as the manual says: a renewal replaces the key too
        ssl.create_default_context().load_cert_chain(one / "tls.crt", one / "tls.key")
        print("read", flush=True)
    except Exception as error:
        print(repr(error), flush=True)
    time.sleep(0.25)
"""
UNCHANGED = ("secret inspect", "config", "team", "project", "operator", "image", "backup key")
"""The queries whose results no step of these tests changes."""


@dataclass
class Writer:
    """Creates one secret after another, at whichever manager responds."""

    cluster: RunningCluster
    stored: dict[str, float] = field(default_factory=dict)
    """When each secret was acknowledged."""
    stopping: threading.Event = field(default_factory=threading.Event)

    def run(self) -> None:
        for name in (f"written-{number}" for number in itertools.count()):
            if self.stopping.wait(0.5):
                return
            with contextlib.suppress(ClusterError):
                if self.cluster.call("POST", f"/v1/secrets?name={name}", b"x").status == 201:
                    self.stored[name] = time.monotonic()


@dataclass
class Upgrade:
    """The cluster, with the program on each node and the writer."""

    site: ReleaseCluster
    writer: Writer
    programs: list[subprocess.Popen[bytes]]
    before: dict[str, object]

    def switch_manager(self, number: int, release: Release) -> None:
        manager = self.site.cluster.managers[number - 1]
        manager.stop()
        self.site.start(manager, release)

    def switch_agent(self, number: int, release: Release) -> None:
        agent = self.site.cluster.agents[number - 1]
        agent.stop()
        switch_release(agent, release)
        agent.start()

    def read_local_status(self, number: int) -> str:
        socket = self.site.cluster.managers[number - 1].admin_socket
        return self.site.admin.ok("status", "--admin-socket", str(socket))

    def assert_delivers(self, stage: str, store_format: int) -> None:
        """Assert that a rotation reaches every node, and that `status` shows `store_format`."""
        admin, value = self.site.admin, f"pin-{stage}".encode()
        admin.ok("secret", "rotate", "pin", "-", "--timeout", "60s", stdin=value)
        for agent in self.site.cluster.agents:
            wait_until(lambda a=agent: a.read("till", "till.conf") == b"<%s>" % value, agent.name)
            assert agent.read("till", "pin") == value
        assert admin.json("status")["format"] == store_format


def inspect_unchanged_objects(site: ReleaseCluster) -> dict[str, object]:
    shown = inspect_all_objects(site)
    return {query: shown[query] for query in shown if query.startswith(UNCHANGED)}


@pytest.fixture(scope="module")
def upgrade(filled_cluster: ClusterFactory) -> Iterator[Upgrade]:
    site, _ = filled_cluster(PREVIOUS, PREVIOUS, "etcd")
    admin, cluster = site.admin, site.cluster
    for name in ("n2", "n3"):
        site.join_manager(PREVIOUS)
        site.add_agent(PREVIOUS, name)
    admin.ok("status")  # the context learns of the new managers
    admin.ok("secret", "create", "pin", "-", stdin=b"pin-before")
    admin.ok("config", "create", "till.conf", "-", "--template", stdin=b'<{{ secret "pin" }}>')
    admin.ok(
        "service", "create", "till", "--global", "--certificate", "--config", "till.conf",
        "--secret", "source=pin,on-lease-loss=wipe,lease=30s", "--detach",
    )  # fmt: skip
    admin.ok("backup", "create", "before.backup")
    writer = Writer(cluster)
    writing = threading.Thread(target=writer.run)
    with contextlib.ExitStack() as stack:
        for process in (*cluster.managers, *cluster.agents):
            stack.callback(process.kill)
        programs = []
        for agent in cluster.agents:
            wait_until(lambda a=agent: a.read("till", "tls.crt"), f"{agent.name} has the files")
            argv = [agent.argv[0], "exec", "--service", "till", "--run-dir", str(agent.run_dir)]
            with (agent.base / "reads").open("wb") as reads:
                argv += ["--", "/usr/bin/python3", "-I", "-c", READER]
                program = subprocess.Popen(argv, env=agent.env, stdout=reads, cwd="/")
            programs.append(stack.enter_context(program))
            stack.callback(program.terminate)
        before = inspect_unchanged_objects(site)
        writing.start()
        stack.callback(writing.join)
        stack.callback(writer.stopping.set)
        admin.release = NEW
        yield Upgrade(site, writer, programs, before)


def test_first_upgraded_manager_waits_while_the_older_ones_serve_its_agent_and_command(
    upgrade: Upgrade,
) -> None:
    upgrade.switch_manager(1, NEW)
    assert "m2, m3; the next manager may be upgraded" in upgrade.read_local_status(1)
    upgrade.switch_agent(1, NEW)
    upgrade.assert_delivers("first", PREVIOUS.store_format)
    assert "earlier release" in upgrade.site.admin.refused(1, "upgrade", "finish")
    assert "only vote" in upgrade.site.admin.run("status").stderr


def test_first_machine_can_go_back_and_be_upgraded_again(upgrade: Upgrade) -> None:
    cluster = upgrade.site.cluster
    upgrade.switch_manager(1, PREVIOUS)
    upgrade.switch_agent(1, PREVIOUS)
    made = cluster.call("POST", "/v1/secrets?name=back", b"x", managers=cluster.managers[:1])
    assert made.status == 201
    upgrade.assert_delivers("back", PREVIOUS.store_format)
    upgrade.switch_manager(1, NEW)
    upgrade.switch_agent(1, NEW)


def test_last_older_manager_serves_alone_with_the_votes_of_two_that_wait(upgrade: Upgrade) -> None:
    upgrade.switch_manager(2, NEW)
    assert "of m3; the next manager may be upgraded" in upgrade.read_local_status(2)
    upgrade.switch_agent(2, NEW)
    upgrade.assert_delivers("second", PREVIOUS.store_format)


def test_older_manager_replaces_keys_together_with_those_that_wait(upgrade: Upgrade) -> None:
    admin = upgrade.site.admin
    admin.ok("key", "unlock", "rm", "bob")
    admin.ok("key", "rotate", "--root")
    for manager in upgrade.site.cluster.managers:
        admin.refused(
            3, "unlock", "--key-file", "bob.key", "--admin-socket", str(manager.admin_socket)
        )


def test_upgraded_managers_take_over_when_the_last_older_one_stops(upgrade: Upgrade) -> None:
    *upgraded, last = upgrade.site.cluster.managers
    last.stop()
    wait_until(lambda: all(manager.state() == "serving" for manager in upgraded), "they serve")
    upgrade.assert_delivers("raised", NEW.store_format)
    finished = upgrade.site.admin.json("upgrade", "finish")
    assert finished == {"format": NEW.store_format, "changed": False}


def test_older_manager_refuses_the_raised_store_and_serves_once_it_is_upgraded(
    upgrade: Upgrade,
) -> None:
    site = upgrade.site
    last = site.cluster.managers[-1]
    last.start()
    assert "run the release that the other managers run" in site.unlock(last, PREVIOUS).stderr
    upgrade.switch_manager(3, NEW)
    assert last.state() == "serving"
    upgrade.switch_agent(3, NEW)
    upgrade.assert_delivers("last", NEW.store_format)


def test_no_read_has_failed_and_no_write_was_lost_or_held_up_for_long(upgrade: Upgrade) -> None:
    site, stored = upgrade.site, dict(upgrade.writer.stored)
    upgrade.writer.stopping.set()
    times = [*stored.values(), time.monotonic()]
    for agent, program in zip(site.cluster.agents, upgrade.programs, strict=True):
        reads = (agent.base / "reads").read_text().splitlines()
        print(f"{agent.name}: {len(reads)} reads")  # noqa: T201  # shown by -rP
        assert program.poll() is None
        assert set(reads) == {"read"}
    pause_s = max(after - before for before, after in itertools.pairwise(times))
    print(f"{len(stored)} writes; the longest pause was {pause_s:.1f} s")  # noqa: T201  # as above
    assert pause_s <= LONGEST_PAUSE_S
    assert stored.keys() <= set(site.admin.ok("secret", "ls", "--quiet").split())
    after = inspect_unchanged_objects(site)
    assert list(find_regressions(upgrade.before, after, REKEYED_FIELDS)) == []
    assert site.admin.json("audit", "verify")["whole"]


def test_previous_release_restores_the_backup_from_before_the_upgrade(upgrade: Upgrade) -> None:
    old = upgrade.site
    with empty_cluster("sqlite") as cluster:
        site = ReleaseCluster(cluster, ReleaseShell(cluster.base / "admin", PREVIOUS), old.key_file)
        manager = site.add_manager(PREVIOUS)
        site.admin.ok(
            "backup", "restore", str(old.admin.home / "before.backup"), "--engine", "sqlite",
            "--unlock-key-file", str(old.key_file), "--admin-socket", str(manager.admin_socket),
        )  # fmt: skip
        agent = site.add_agent(PREVIOUS, "fresh")
        wait_until(lambda: agent.read("till", "pin") == b"pin-before", "the value is delivered")
