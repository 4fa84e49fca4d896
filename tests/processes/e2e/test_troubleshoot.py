"""Cause each symptom in troubleshoot.md, check the quoted message, and run the documented repair.

One machine is both manager and node.
"""

import json
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from strongroom.cluster.features.setup import units
from tests.harness.clusters.engines import DEFAULT_ENGINE
from tests.harness.clusters.running import Process, wait_until
from tests.harness.documentation.how_to_pages import PAGES, ROOT, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.host.faketime import ONLY_THE_DATE, require_faketime
from tests.harness.host.machines import Machine, MachineNetwork
from tests.processes.e2e.how_to_site import run_documented_command

MANAGER: Final = "strongroom manager run --name m1 --advertise 10.0.0.1 --hook-directory $PWD/hooks"
AGENT: Final = "strongroom-agent run"
EXEC: Final = "strongroom-agent exec --service web --timeout 0"
READ: Final = f"{EXEC} -- cat /run/secrets/db"
FILE: Final = "/run/strongroom-agent/secrets/web/db"
AS_OTHER_USER: Final = "setpriv --reuid 2 --regid 2 --clear-groups"
LOCKED: Final = "locked-no-manager-answers"
HOOK: Final = """#!/bin/sh
grep -q '"test"' || test ! -e "$(dirname "$0")/../database-is-down"
"""


def require_quote(anchor: str, text: str) -> str:
    """Assert that a section of troubleshoot.md has `text` in backticks, and return `text`."""
    assert f"`{text}`" in " ".join(read_section(PAGES, f"troubleshoot#{anchor}").split())
    return text


def capture_output(machine: Machine, command: str) -> str:
    """Return all that a command prints, whether it succeeds or not."""
    done = machine.run(command)
    return (done.stdout + done.stderr).decode()


def read_unlock_key(machine: Machine) -> bytes:
    return (machine.home / "unlock.key").read_bytes()


def fetch_file_status(machine: Machine) -> dict:
    (task, *_) = json.loads(machine.ok("strongroom service ps web --format json"))
    return task["references"][0]


def wait_for_log(process: Process, text: str) -> None:
    wait_until(lambda: text in process.text(), f"the log has {text}")


@contextmanager
def run_single_machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        site = MachineNetwork(Path(directory))
        try:
            machine = site.add("m1", "10.0.0.1")
            machine.ok("mkdir -m 700 hooks && cat >hooks/db && chmod 700 hooks/db", HOOK.encode())
            run_documented_command(machine, MANAGER)
            machine.ok(f"strongroom init --engine {DEFAULT_ENGINE} --unlock-key-file unlock.key")
            machine.ok(
                "strongroom token create --role worker"
                " | strongroom-agent join --manager 10.0.0.1:7444 --name n1"
            )
            run_documented_command(machine, AGENT)
            yield machine
        finally:
            site.close()


@pytest.fixture(scope="module")
def installed() -> Iterator[Machine]:
    with run_single_machine() as machine:
        yield machine


@pytest.fixture
def machine(installed: Machine) -> Iterator[Machine]:
    """The machine with Strongroom installed that this module's tests share.

    Each test gets a new secret `db`, and a new service `web` that uses it.
    """
    installed.ok("strongroom secret create db && strongroom service create web --secret db", b"one")
    yield installed
    installed.run("strongroom service rm web && strongroom secret rm db")


@pytest.mark.needs_root
def test_documented_steps_fix_a_missing_secret_file(machine: Machine) -> None:
    here = "no-file-in-runsecrets"
    machine.ok("strongroom service update web --secret-rm db --constraint node.name==n2 --detach")
    wait_until(
        lambda: require_quote(here, "is not placed on this node") in capture_output(machine, READ),
        here,
    )
    status, tasks, *_ = (
        run_documented_command(machine, command)
        for command in read_page_commands("troubleshoot")[:4]
    )
    assert "no node satisfies node.name==n2" in status
    assert "no node satisfies node.name==n2" in tasks

    machine.ok("strongroom service update web --constraint node.name==n1")
    assert require_quote(here, "No such file or directory") in capture_output(machine, READ)
    machine.ok(require_quote(here, "strongroom service update web --secret-add db"))
    assert machine.ok(READ) == "one"


@pytest.mark.needs_root
def test_permission_errors_match_the_troubleshooting_page(machine: Machine) -> None:
    here = "permission-denied"
    assert require_quote(here, "Permission denied") in capture_output(
        machine, f"{AS_OTHER_USER} cat {FILE}"
    )
    machine.ok("strongroom service update web --account bin")
    assert machine.ok(f"setpriv --reuid bin --regid bin --clear-groups cat {FILE}") == "one"
    assert require_quote(here, "cannot enter") in capture_output(
        machine, f"{EXEC} -- $PWD/hooks/db"
    )
    # Another uid that can still read this checkout, wherever it is.
    as_user = "unshare --user --map-user=1000 --map-group=1000"
    refusal = capture_output(machine, f"{as_user} {READ}")
    assert require_quote(here, "exec needs root") in refusal
    assert "export STRONGROOM_DEV=" in refusal

    as_bob = "XDG_CONFIG_HOME=$PWD/bob"
    machine.ok(
        "strongroom operator add bob --role member"
        f" | {as_bob} strongroom operator enrol --manager 10.0.0.1:7444"
        " && strongroom team create blue --member bob --grant team=blue:control"
    )
    assert require_quote(here, "a caller of role") in capture_output(
        machine, f"{as_bob} strongroom node ls"
    )
    assert "member" in machine.ok(f"{as_bob} {require_quote(here, 'strongroom context ls')}")
    refusal = require_quote(here, "with this object, or there is no such object")
    assert refusal in capture_output(machine, f"{as_bob} strongroom secret inspect db")


@pytest.mark.needs_root
def test_documented_command_changes_a_services_uid_and_gid(machine: Machine) -> None:
    (command,) = read_page_commands("troubleshoot#resolve-uid-conflicts")
    machine.ok(command)
    assert machine.ok(f"{EXEC} -- sh -c 'id -u; id -g'").split() == re.findall(r"\d+", command)
    assert machine.ok(READ) == "one"


@pytest.mark.needs_root
def test_documented_steps_fix_a_program_with_an_old_value(machine: Machine) -> None:
    here = "the-program-has-an-old-value"
    machine.ok("strongroom service update web --secret-add source=db,version=1")
    machine.ok("strongroom secret rotate db", b"two")
    assert re.search(r"2 +primary", machine.ok(require_quote(here, "strongroom secret inspect db")))
    assert fetch_file_status(machine)["version_desired"] == 1
    assert re.search(r"0440 +1 ", machine.ok(require_quote(here, "strongroom service inspect web")))
    machine.ok(require_quote(here, "strongroom service update web --secret-add db"))
    assert machine.ok(READ) == "two"

    program = "sh -c 'echo \"has $db\"; exec sleep 600'"
    wait_for_log(machine.start(f"{EXEC} --secrets-as-env -- {program}"), "has two")
    machine.ok("strongroom secret rotate db", b"three")
    message = require_quote(here, "the old value is still in the environment")
    wait_until(lambda: message in machine.ok("strongroom service ps web"), message)
    machine.end(EXEC)
    flag = require_quote(here, "--restart-on-change")
    restarting = machine.start(f"{EXEC} --secrets-as-env {flag} -- {program}")
    wait_for_log(restarting, "has three")
    machine.ok("strongroom secret rotate db --detach", b"four")
    wait_for_log(restarting, "has four")
    machine.end(EXEC)


@pytest.mark.needs_root
def test_documented_steps_fix_a_failed_login_after_a_rotation(machine: Machine) -> None:
    here = "a-login-fails-after-a-rotation"
    (show_rotation,) = read_page_commands(f"troubleshoot#{here}")
    machine.ok("echo two | strongroom secret rotate db")
    assert "schedule: -" in machine.ok(show_rotation)
    show = require_quote(
        here, "sudo strongroom-agent exec --service web --job -- cat /run/secrets/db"
    )
    assert machine.ok(show.removeprefix("sudo ")).strip() == "two"
    machine.ok(require_quote(here, "strongroom secret rollback db"))
    assert machine.ok(READ) == "one"

    rotate = require_quote(here, "strongroom secret rotate db --generate")
    machine.ok("strongroom secret update db --generate password --hook db")
    machine.ok(f"touch database-is-down && {rotate} --detach")
    wait_until(lambda: re.search("prepare.*status 1", machine.ok(show_rotation), re.DOTALL), here)
    machine.ok(f"rm database-is-down && {rotate}")
    assert len(machine.ok(READ)) == 32


@pytest.mark.needs_root
def test_documented_steps_unlock_a_manager_after_a_reboot(machine: Machine) -> None:
    status, unlock = read_page_commands(f"troubleshoot#{LOCKED}")
    machine.end("")
    machine.ok(f"umount {Path(FILE).parent}")
    assert require_quote("no-file-in-runsecrets", "no agent responds") in capture_output(
        machine, READ
    )
    assert require_quote(LOCKED, "no manager answers on") in capture_output(machine, status)

    run_documented_command(machine, MANAGER)
    agent = machine.start(AGENT)
    wait_for_log(agent, require_quote("node-down", "link.not_opened"))
    assert require_quote("node-down", "connection refused") in agent.text()
    no_file = require_quote("no-file-in-runsecrets", "the agent has reached no manager")
    wait_until(lambda: no_file in capture_output(machine, READ), no_file)
    assert require_quote(LOCKED, "no manager answers") in capture_output(
        machine, "strongroom status"
    )
    assert require_quote(LOCKED, "locked") in machine.ok(status)
    machine.ok(unlock, read_unlock_key(machine))
    wait_until(lambda: machine.run(READ).stdout == b"one", "the file is back")


@pytest.mark.needs_root
def test_stopped_node_is_reported_down_and_catches_up_after_restart(machine: Machine) -> None:
    here = "node-down"
    machine.end(AGENT)
    machine.ok("strongroom secret rotate db --detach", b"two")
    machine.ok(
        f"until strongroom status | grep -q '{require_quote(here, 'nodes down')}'; do sleep 2; done"
    )
    assert re.search("n1 +down", machine.ok(require_quote(here, "strongroom node ls")))
    file = fetch_file_status(machine)
    assert file["version_desired"] == 2
    assert file["version_mounted"] == 1
    assert machine.ok(f"cat {FILE}") == "one"
    run_documented_command(machine, AGENT)
    wait_until(lambda: machine.run(READ).stdout == b"two", "the node has the new version")


def restart_later(machine: Machine, days: int) -> str:
    """Restart and unlock the manager with its clock `days` days in the future.

    Return a prefix that runs other commands with the same fake date.
    """
    variables = {"LD_PRELOAD": require_faketime(), "FAKETIME": f"+{days}d", **ONLY_THE_DATE}
    later = "env " + " ".join(f"{name}={value}" for name, value in variables.items())
    machine.end("")
    machine.start(f"{later} {MANAGER}")
    wait_until(
        lambda: "locked" in capture_output(machine, "strongroom status --admin-socket"), "it runs"
    )
    machine.ok(f"{later} strongroom unlock", read_unlock_key(machine))
    return later


@pytest.mark.needs_root
@pytest.mark.long
def test_documented_steps_renew_expired_operator_and_node_certificates() -> None:
    """The test makes the certificates expire by faking the date. That slows every process down, so
    it starts its own cluster instead of using the module's shared one.
    """
    down, expired = "node-down", "certificate-expired"
    require_faketime()
    with run_single_machine() as machine:
        later = restart_later(machine, days=100)
        wait_for_log(machine.start(AGENT), require_quote(down, "check the clocks"))
        message = capture_output(machine, f"{later} strongroom status")
        assert require_quote(expired, "the certificate of operator admin has expired") in message
        (renew,) = re.findall("`(.*?)`", message)
        machine.ok(f"{later} {renew}")

        later = restart_later(machine, days=110)  # the seven days began with the last start
        agent = machine.start(f"{later} {AGENT}")
        wait_for_log(agent, require_quote(down, "cannot return with its old key"))
        assert require_quote(expired, "identity.expired") in agent.text()
        for command in read_page_commands("nodes#use-a-trust-token"):
            machine.ok(f"{later} {command}")
        wait_for_log(agent, "session.opened")


def test_units_and_containers_named_by_the_troubleshooting_page_exist() -> None:
    text = read_section(PAGES, "troubleshoot")
    named = set(re.findall(r"(?:journalctl -u|systemctl start) (strongroom-\w+)", text))
    assert {f"{name}.service" for name in named} == {units.MANAGER, units.AGENT}
    for command, file in (
        ("./small-cluster compose logs m1 agent", "packaging/small-cluster/strongroom.yml"),
        ("docker compose logs m1 node1", "docker-compose.yml"),
    ):
        for container in (
            require_quote("where-the-logs-are", command).partition(" logs ")[2].split()
        ):
            assert f"\n  {container}:\n" in (ROOT / file).read_text()
