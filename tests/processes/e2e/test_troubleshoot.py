"""Each symptom of the page on troubleshooting is caused, shows as the page quotes it, and is
repaired by the page's commands. One machine is manager and node."""

import json
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from strongroom.cluster.features.setup import units
from tests.harness.clusters.running import Process, wait_until
from tests.harness.documentation.how_to_pages import PAGES, ROOT, commands_of
from tests.harness.documentation.pages import section
from tests.harness.host.faketime import need_faketime
from tests.harness.host.machines import Machine, Site
from tests.processes.e2e.how_to_site import type_on

MANAGER: Final = "strongroom manager run --name m1 --advertise 10.0.0.1 --hook-directory $PWD/hooks"
AGENT: Final = "strongroom-agent run"
EXEC: Final = "strongroom-agent exec --service web --timeout 0"
READ: Final = f"{EXEC} -- cat /run/secrets/db"
FILE: Final = "/run/strongroom-agent/secrets/web/db"
STRANGER: Final = "setpriv --reuid 2 --regid 2 --clear-groups"
LOCKED: Final = "locked-no-manager-answers"
HOOK: Final = """#!/bin/sh
grep -q '"test"' || test ! -e "$(dirname "$0")/../database-is-down"
"""


def quoted(anchor: str, text: str) -> str:
    """Return a message or a command, which the section must have in backticks."""
    assert f"`{text}`" in " ".join(section(PAGES, f"troubleshoot#{anchor}").split())
    return text


def output(machine: Machine, command: str) -> str:
    """Return all that a command prints, whether it succeeds or not."""
    done = machine.run(command)
    return (done.stdout + done.stderr).decode()


def unlock_key(machine: Machine) -> bytes:
    return (machine.home / "unlock.key").read_bytes()


def file_of_web(machine: Machine) -> dict:
    (task, *_) = json.loads(machine.ok("strongroom service ps web --format json"))
    return task["references"][0]


def wait_for_log(process: Process, text: str) -> None:
    wait_until(lambda: text in process.text(), f"the log has {text}")


@contextmanager
def one_machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        site = Site(Path(directory))
        try:
            machine = site.add("m1", "10.0.0.1")
            machine.ok("mkdir -m 700 hooks && cat >hooks/db && chmod 700 hooks/db", HOOK.encode())
            type_on(machine, MANAGER)
            machine.ok("strongroom init --engine sqlite --unlock-key-file unlock.key")
            machine.ok(
                "strongroom token create --role worker"
                " | strongroom-agent join --manager 10.0.0.1:7444 --name n1"
            )
            type_on(machine, AGENT)
            yield machine
        finally:
            site.close()


@pytest.fixture(scope="module")
def installed() -> Iterator[Machine]:
    with one_machine() as machine:
        yield machine


@pytest.fixture
def machine(installed: Machine) -> Iterator[Machine]:
    """The machine, with the page's service and secret."""
    installed.ok("strongroom secret create db && strongroom service create web --secret db", b"one")
    yield installed
    installed.run("strongroom service rm web && strongroom secret rm db")


@pytest.mark.needs_root
def test_no_file(machine: Machine) -> None:
    here = "no-file-in-runsecrets"
    machine.ok("strongroom service update web --secret-rm db --constraint node.name==n2 --detach")
    wait_until(lambda: quoted(here, "is not placed on this node") in output(machine, READ), here)
    status, tasks, *_ = (type_on(machine, one) for one in commands_of("troubleshoot")[:4])
    assert "no node satisfies node.name==n2" in status
    assert "no node satisfies node.name==n2" in tasks

    machine.ok("strongroom service update web --constraint node.name==n1")
    assert quoted(here, "No such file or directory") in output(machine, READ)
    machine.ok(quoted(here, "strongroom service update web --secret-add db"))
    assert machine.ok(READ) == "one"


@pytest.mark.needs_root
def test_permission_denied(machine: Machine) -> None:
    here = "permission-denied"
    assert quoted(here, "Permission denied") in output(machine, f"{STRANGER} cat {FILE}")
    machine.ok("strongroom service update web --account bin")
    assert machine.ok(f"setpriv --reuid bin --regid bin --clear-groups cat {FILE}") == "one"
    assert quoted(here, "cannot enter") in output(machine, f"{EXEC} -- $PWD/hooks/db")
    # Another uid that can still read this checkout, wherever it is.
    as_user = "unshare --user --map-user=1000 --map-group=1000"
    refusal = output(machine, f"{as_user} {READ}")
    assert quoted(here, "exec needs root") in refusal
    assert "export STRONGROOM_DEV=" in refusal

    as_bob = "XDG_CONFIG_HOME=$PWD/bob"
    machine.ok(
        "strongroom operator add bob --role member"
        f" | {as_bob} strongroom operator enrol --manager 10.0.0.1:7444"
        " && strongroom team create blue --member bob --grant team=blue:control"
    )
    assert quoted(here, "may not do") in output(machine, f"{as_bob} strongroom node ls")
    assert "member" in machine.ok(f"{as_bob} {quoted(here, 'strongroom context ls')}")
    refusal = quoted(here, "is not permitted on this object, or there is no such object")
    assert refusal in output(machine, f"{as_bob} strongroom secret inspect db")


@pytest.mark.needs_root
def test_other_ids(machine: Machine) -> None:
    (command,) = commands_of("troubleshoot#resolve-uid-conflicts")
    machine.ok(command)
    assert machine.ok(f"{EXEC} -- sh -c 'id -u; id -g'").split() == re.findall(r"\d+", command)
    assert machine.ok(READ) == "one"


@pytest.mark.needs_root
def test_old_value(machine: Machine) -> None:
    here = "the-program-has-an-old-value"
    machine.ok("strongroom service update web --secret-add source=db,version=1")
    machine.ok("strongroom secret rotate db", b"two")
    assert re.search(r"2 +primary", machine.ok(quoted(here, "strongroom secret inspect db")))
    assert file_of_web(machine)["version_desired"] == 1
    assert re.search(r"0440 +1 ", machine.ok(quoted(here, "strongroom service inspect web")))
    machine.ok(quoted(here, "strongroom service update web --secret-add db"))
    assert machine.ok(READ) == "two"

    program = "sh -c 'echo \"has $db\"; exec sleep 600'"
    wait_for_log(machine.start(f"{EXEC} --secrets-as-env -- {program}"), "has two")
    machine.ok("strongroom secret rotate db", b"three")
    message = quoted(here, "the old value is still in the environment")
    wait_until(lambda: message in machine.ok("strongroom service ps web"), message)
    machine.end(EXEC)
    flag = quoted(here, "--restart-on-change")
    restarting = machine.start(f"{EXEC} --secrets-as-env {flag} -- {program}")
    wait_for_log(restarting, "has three")
    machine.ok("strongroom secret rotate db --detach", b"four")
    wait_for_log(restarting, "has four")
    machine.end(EXEC)


@pytest.mark.needs_root
def test_failed_login(machine: Machine) -> None:
    here = "a-login-fails-after-a-rotation"
    (show_rotation,) = commands_of(f"troubleshoot#{here}")
    warning = quoted(here, "the value ends with a newline")
    assert warning in output(machine, "echo two | strongroom secret rotate db")
    assert "schedule: -" in machine.ok(show_rotation)
    show = quoted(here, "sudo strongroom-agent exec --service web --job -- cat /run/secrets/db")
    assert machine.ok(show.removeprefix("sudo ")).strip() == "two"
    machine.ok(quoted(here, "strongroom secret rollback db"))
    assert machine.ok(READ) == "one"

    rotate = quoted(here, "strongroom secret rotate db --generate")
    machine.ok("strongroom secret update db --generate password --hook db")
    machine.ok(f"touch database-is-down && {rotate} --detach")
    wait_until(lambda: re.search("prepare.*status 1", machine.ok(show_rotation), re.DOTALL), here)
    machine.ok(f"rm database-is-down && {rotate}")
    assert len(machine.ok(READ)) == 32


@pytest.mark.needs_root
def test_locked_after_a_reboot(machine: Machine) -> None:
    status, unlock = commands_of(f"troubleshoot#{LOCKED}")
    machine.end("")
    machine.ok(f"umount {Path(FILE).parent}")
    assert quoted("no-file-in-runsecrets", "no agent responds") in output(machine, READ)
    assert quoted(LOCKED, "no manager answers on") in output(machine, status)

    type_on(machine, MANAGER)
    agent = machine.start(AGENT)
    wait_for_log(agent, quoted("node-down", "link.not_opened"))
    assert quoted("node-down", "connection refused") in agent.text()
    no_file = quoted("no-file-in-runsecrets", "the agent has reached no manager")
    wait_until(lambda: no_file in output(machine, READ), no_file)
    assert quoted(LOCKED, "no manager answers") in output(machine, "strongroom status")
    assert quoted(LOCKED, "locked") in machine.ok(status)
    machine.ok(unlock, unlock_key(machine))
    wait_until(lambda: machine.run(READ).stdout == b"one", "the file is back")


@pytest.mark.needs_root
def test_node_down(machine: Machine) -> None:
    here = "node-down"
    machine.end(AGENT)
    machine.ok("strongroom secret rotate db --detach", b"two")
    machine.ok(
        f"until strongroom status | grep -q '{quoted(here, 'nodes down')}'; do sleep 2; done"
    )
    assert re.search("n1 +down", machine.ok(quoted(here, "strongroom node ls")))
    file = file_of_web(machine)
    assert file["version_desired"] == 2
    assert file["version_mounted"] == 1
    assert machine.ok(f"cat {FILE}") == "one"
    type_on(machine, AGENT)
    wait_until(lambda: machine.run(READ).stdout == b"two", "the node has the new version")


@pytest.mark.needs_root
def test_no_admin_is_left(machine: Machine) -> None:
    here = "no-admin-is-left"
    machine.ok("strongroom operator rm admin")
    refusal = quoted(here, "the certificate is missing or not accepted")
    assert refusal in output(machine, "strongroom status")
    for command in commands_of(f"troubleshoot#{here}"):
        machine.ok(command)
    machine.ok("strongroom secret rotate db", b"two")
    assert machine.ok(READ) == "two"


def restart_later(machine: Machine, days: int) -> str:
    """Start and unlock the manager on a later day; return what gives a command that date."""
    later = f"env LD_PRELOAD={need_faketime()} FAKETIME=+{days}d FAKETIME_DONT_FAKE_MONOTONIC=1"
    machine.end("")
    machine.start(f"{later} {MANAGER}")
    wait_until(lambda: "locked" in output(machine, "strongroom status --admin-socket"), "it runs")
    machine.ok(f"{later} strongroom unlock", unlock_key(machine))
    return later


@pytest.mark.needs_root
@pytest.mark.long
def test_certificates_expired() -> None:
    """On a cluster of its own, whose calendar moves on. That makes every process slow."""
    down, expired = "node-down", "certificate-expired"
    need_faketime()
    with one_machine() as machine:
        later = restart_later(machine, days=100)
        wait_for_log(machine.start(AGENT), quoted(down, "check the clocks"))
        message = output(machine, f"{later} strongroom status")
        assert quoted(expired, "the certificate of operator admin has expired") in message
        (renew,) = re.findall("`(.*?)`", message)
        machine.ok(f"{later} {renew}")

        later = restart_later(machine, days=110)  # the seven days began with the last start
        agent = machine.start(f"{later} {AGENT}")
        wait_for_log(agent, quoted(down, "cannot return with its old key"))
        assert quoted(expired, "identity.expired") in agent.text()
        for command in commands_of("nodes#use-a-trust-token"):
            machine.ok(f"{later} {command}")
        wait_for_log(agent, "session.opened")


def test_units_and_containers_whose_logs_the_page_names_exist() -> None:
    text = section(PAGES, "troubleshoot")
    named = set(re.findall(r"(?:journalctl -u|systemctl start) (strongroom-\w+)", text))
    assert {f"{name}.service" for name in named} == {units.MANAGER, units.AGENT}
    for command, file in (
        ("./small-cluster compose logs m1 agent", "packaging/small-cluster/strongroom.yml"),
        ("docker compose logs m1 node1", "docker-compose.yml"),
    ):
        for container in quoted("where-the-logs-are", command).partition(" logs ")[2].split():
            assert f"\n  {container}:\n" in (ROOT / file).read_text()
