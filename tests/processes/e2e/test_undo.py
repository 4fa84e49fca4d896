"""Make each mistake of docs/how-to/undo.md, and undo it with the page's commands.

One machine is both the manager and the node n3.
"""

import json
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.host.machines import Machine, MachineNetwork
from tests.harness.host.pasting import reply_to_prompts, with_terminal
from tests.processes.e2e.how_to_site import run_documented_command

pytestmark = pytest.mark.needs_root

MANAGER: Final = "strongroom manager run --name m1 --advertise 10.0.0.1"
AGENT: Final = "strongroom-agent run"
FILE: Final = "/run/strongroom-agent/secrets/web/db"
UNSAVED: Final = "in no recorded backup"


@pytest.fixture(scope="module")
def installed() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        site = MachineNetwork(Path(directory))
        try:
            machine = site.add("m1", "10.0.0.1")
            run_documented_command(machine, MANAGER)
            machine.ok("strongroom init --engine sqlite --unlock-key-file unlock.key")
            machine.ok(
                "strongroom token create --role worker"
                " | strongroom-agent join --manager 10.0.0.1:7444 --name n3"
            )
            run_documented_command(machine, AGENT)
            yield machine
        finally:
            site.close()


@pytest.fixture
def machine(installed: Machine) -> Iterator[Machine]:
    """The shared machine, with a new secret `db` that has the value `good`, and its service."""
    installed.ok("strongroom secret create db --label team=red", b"good")
    installed.ok("strongroom service create web --secret db")
    yield installed
    installed.run("strongroom service rm web; strongroom secret rm db; rm -f FILE")


def with_unlock_key(command: str) -> str:
    """Return a shell line that runs `command`, and gives it the unlock key if it asks for one."""
    return f"bash -o pipefail -c {shlex.quote(command)} < unlock.key"


def type_command(machine: Machine, command: str) -> str:
    return machine.ok(with_unlock_key(command))


def type_commands(machine: Machine, commands: list[str]) -> str:
    return "".join(type_command(machine, command) for command in commands)


def read_error(machine: Machine, command: str) -> str:
    done = machine.run(with_unlock_key(command))
    assert done.returncode != 0, done.stdout
    return done.stderr.decode()


def wait_for_file(machine: Machine, value: bytes) -> None:
    wait_until(lambda: machine.run(f"cat {FILE}").stdout == value, f"the file has {value!r}")


def test_wrong_value_is_rolled_back_or_taken_from_a_backup_made_after_the_mistake(machine: Machine):
    versions, rollback, from_backup = read_page_commands("undo#a-wrong-value")
    machine.ok("strongroom secret rotate db", b"wrong")
    machine.ok("strongroom backup create FILE")
    assert "kept" in type_commands(machine, [versions, rollback])
    wait_for_file(machine, b"good")

    machine.ok("strongroom secret update db --keep 1")
    for value in (b"wrong again", b"still wrong"):
        machine.ok("strongroom secret rotate db", value)
    wait_until(lambda: "retired  destroyed" in machine.ok(f"{versions} | grep '^1 '"), "it is lost")
    assert "undo.md#a-wrong-value" in read_error(machine, rollback)
    assert "only for 1, 2" in read_error(machine, from_backup.replace("version 1", "version 3"))
    type_command(machine, from_backup)
    wait_for_file(machine, b"good")


def test_removed_secret_returns_from_an_earlier_backup(machine: Machine) -> None:
    commands = read_page_commands("undo#a-removed-secret")
    machine.ok("strongroom backup create earlier")
    machine.ok("strongroom service update web --secret-rm db")
    machine.ok("strongroom secret rm db --drop-rollback && strongroom backup create FILE")
    for dead_end in ("strongroom secret rollback db", commands[0]):
        assert "undo.md#a-removed-secret" in read_error(machine, dead_end)
    machine.ok("mv earlier FILE")
    type_commands(machine, commands)
    wait_for_file(machine, b"good")
    (secret,) = json.loads(machine.ok("strongroom secret ls --format json"))
    assert secret["labels"] == {"team": "red"}


def test_removed_service_is_created_again_by_the_command_that_rm_printed(machine: Machine) -> None:
    script = shlex.quote(json.dumps(["/bin/sh", "-c", "test -n '$HOME' || `false`"]))
    machine.ok(f"strongroom service update web --on-change-command {script}")
    inspect = "strongroom service inspect web --format json"
    spec = json.loads(machine.ok(inspect))["spec"]
    printed = machine.ok("strongroom service rm web 2>&1")
    wait_for_file(machine, b"")
    type_command(machine, printed.partition("to undo: ")[2].splitlines()[0])
    wait_for_file(machine, b"good")
    assert json.loads(machine.ok(inspect))["spec"] == spec


def test_removed_service_gets_its_pin_of_a_retired_version_back(machine: Machine) -> None:
    back, create, forward = read_page_commands("undo#a-removed-service")
    type_command(machine, create)
    machine.ok("strongroom secret rotate db", b"new")
    assert "undo.md#a-removed-service" in machine.ok("strongroom service rm old 2>&1")
    versions = "strongroom secret versions db"
    wait_until(lambda: "retired" in machine.ok(versions), "the pinned version has retired")
    type_commands(machine, [back, create, forward])
    wait_for_file(machine, b"new")
    assert machine.ok(f"cat {FILE.replace('web', 'old')}") == "good"
    machine.ok("strongroom service rm old")


def test_wrong_update_label_and_drain_are_undone(machine: Machine) -> None:
    rollback, node_log, node_label, secret_log, secret_label, activate = read_page_commands(
        "undo#a-wrong-update-label-or-drain"
    )
    machine.ok("strongroom node update n3 --label-add zone=a")
    machine.ok("strongroom service update web --constraint node.labels.zone==a")
    for mistake, repair in (
        ("service update web --secret-rm db", rollback),
        ("node update n3 --label-add zone=b", node_label),
        ("node drain n3", activate),
    ):
        machine.ok(f"strongroom {mistake}")
        wait_for_file(machine, b"")
        type_command(machine, repair)
        wait_for_file(machine, b"good")
    machine.ok("strongroom node update n3 --label-rm zone")
    assert "zone: 'a' -> none" in type_command(
        machine, f"{node_log} | grep node.update | tail -n 1"
    )

    machine.ok("strongroom secret label db team=blue")
    assert "team: 'red' -> 'blue'" in type_command(machine, secret_log)
    type_command(machine, secret_label)
    assert "team=red" in machine.ok("strongroom secret ls")


def test_removed_node_joins_again_and_gets_its_files(machine: Machine) -> None:
    machine.ok("strongroom node rm n3")
    wait_for_file(machine, b"")
    for command in read_page_commands("undo#a-removed-node"):
        if command == "systemctl stop strongroom-agent":
            machine.end(AGENT)
        elif command == "systemctl start strongroom-agent":
            run_documented_command(machine, AGENT)
        else:
            type_command(machine, command)
    wait_for_file(machine, b"good")


def test_removed_last_admin_is_replaced(machine: Machine) -> None:
    here, refusal = "undo#the-last-admin-is-removed", "the certificate is missing or not accepted"
    machine.ok("strongroom operator rm admin --admin-socket")
    assert refusal in read_error(machine, "strongroom status")
    assert f"`{refusal}`" in read_section(PAGES, here)
    type_commands(machine, read_page_commands(here))
    machine.ok("strongroom secret rotate db", b"new")
    wait_for_file(machine, b"new")


def test_lost_unlock_key_is_replaced_and_a_node_gives_out_values_while_locked(machine: Machine):
    rotate, backup, list_files, export = read_page_commands("undo#the-unlock-key-is-lost")
    screen = reply_to_prompts(machine.words(with_terminal(rotate)))
    assert screen.code == 0, screen.text
    (machine.home / "unlock.key").write_text(screen.key)
    type_command(machine, backup)
    type_command(machine, "strongroom backup verify ~/strongroom-*.backup --unlock-key-file -")

    machine.end(MANAGER)
    run_documented_command(machine, MANAGER)
    assert "db" in type_command(machine, list_files)
    assert int(type_command(machine, export)) == len("good")
    type_command(machine, "strongroom unlock")


def test_piped_backup_ends_the_reminder_unless_it_may_be_the_small_clusters_key_test(
    machine: Machine,
) -> None:
    machine.ok("strongroom backup create - --admin-socket | wc -c")
    assert UNSAVED in machine.ok("strongroom status")
    machine.ok("strongroom backup create - | wc -c")
    assert UNSAVED not in machine.ok("strongroom status")
