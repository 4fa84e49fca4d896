"""Programs keep running while their agent is upgraded and downgraded."""

from contextlib import ExitStack

import pytest

from tests.harness.clusters.running import Process, empty_cluster, wait_until
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, switch_release

pytestmark = pytest.mark.needs_root

READER = """
import signal, time
signal.signal(signal.SIGHUP, lambda *_: print("signalled", flush=True))
print("started", flush=True)
last = None
while True:
    values = [open(f"/run/secrets/{name}").read() for name in ("db", "key")]
    if values != last:
        print(*values, flush=True)
    last = values
    time.sleep(0.002)
"""


def start_reader(stack, node, service, *flags):
    argv = [node.argv[0], "exec", "--run-dir", str(node.run_dir), "--service", service, *flags]
    reader = Process(
        service, [*argv, "--", "python3", "-c", READER], node.base / f"{service}.log", node.env
    )
    reader.start()
    stack.callback(reader.kill)
    wait_until(lambda: "1 same" in reader.text(), "it has read its files")
    return reader


def test_agent_upgrade_and_downgrade_do_not_signal_or_restart_programs():
    with empty_cluster() as cluster, ExitStack() as stack:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        node, admin = site.add_agent(PREVIOUS), site.admin
        cluster.create_secret("db", b"1")
        cluster.create_secret("key", b"same")
        files = ("--secret", "db", "--secret", "key")
        admin.ok("service", "create", "signalled", *files, "--on-change-signal", "HUP")
        admin.ok("service", "create", "restarted", *files)
        admin.ok("service", "create", "empty")
        signalled = start_reader(stack, node, "signalled")
        restarted = start_reader(stack, node, "restarted", "--restart-on-change")
        file = node.mount("signalled") / "db"

        def start_agent(release):
            """Start the agent with the code of `release`, and wait until it delivers a secret."""
            switch_release(node, release)
            node.start()
            wait_until(lambda: site.node("n1")["state"] == "ready", "the agent is back")
            admin.ok("service", "create", f"after-{release.name[0]}", "--secret", "key")

        def rotate(value, count):
            """Rotate the secret `db` to `value`, and wait until the two programs that use it have
            read it.

            One program is signalled at each rotation, and the other is restarted. Assert that each
            of these has happened `count` times in total.
            """
            cluster.ok("POST", "/v1/secrets/db/versions", value.encode())
            for reader in (signalled, restarted):
                wait_until(lambda reader=reader: f"{value} same" in reader.text(), "it is read")
            wait_until(
                lambda: restarted.text().endswith(f"started\n{value} same\n"), "it has restarted"
            )
            wait_until(lambda: signalled.text().count("signalled") >= count, "it is signalled")
            assert signalled.text().count("signalled") == count
            assert restarted.text().count("started\n") == count + 1

        output_before = signalled.text(), restarted.text()
        node.stop()
        start_agent(NEW)
        assert (signalled.text(), restarted.text()) == output_before
        remembered = file.resolve()
        rotate("2", 1)
        assert remembered.read_text() == "2"

        node.stop()
        start_agent(PREVIOUS)
        rotate("3", 2)
        assert signalled.running, signalled.text()
        assert "Traceback" not in restarted.text()
        admin.ok("service", "update", "empty", "--secret", "key")
        assert node.read("empty", "key") == b"same"
