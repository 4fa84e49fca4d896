"""An installation survives a year's upgrades, restarts, address changes and restores.

After an incident, the simulated administrator runs only commands that Strongroom printed or that
are on a manual page it pointed to. Planned work follows the manual. To run selected events only:
`EVENTS="a_new_address" make part-year`.
"""

import json
import os
import re
import shutil

import pytest

from strongroom import __version__
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.documentation.how_to_pages import PAGES, ROOT, SETUP, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.release.history import PREVIOUS_VERSION
from tests.systems.year import packages
from tests.systems.year.application import Application
from tests.systems.year.owner import SECRETS, growth_to_three_managers, new_owner

pytestmark = pytest.mark.needs_root

AGENT_STATUS = "systemctl show -P StatusText strongroom-agent"
COMMAND = r"(?m)^  ((?:sudo )?strongroom .*)"
PAGE = r"docs/how-to/(\S+#[\w-]+)"


def an_upgrade(owner):
    owner.install_package(owner.desk)
    assert PREVIOUS_VERSION in owner.desk.ok("strongroom --version")
    package = owner.desk.ok("echo /opt/strongroom/lib/python3.*/site-packages/strongroom").strip()
    for command in (SETUP, *read_page_commands("upgrade#upgrade-a-cluster")):
        owner.type(owner.desk, command)
    owner.desk.ok(f"test -r {package}/agent/cli/main.py")  # for programs on the earlier Python
    (node,) = json.loads(owner.desk.ok("strongroom node ls --format json"))
    assert node["agent_version"] == __version__
    assert __version__ in owner.desk.ok("strongroom --version")
    assert json.loads(owner.desk.ok("strongroom status --format json"))["format"] == NEWEST_FORMAT


def a_second_node(owner):
    n1 = owner.add_machine("n1", "10.0.0.11")
    create_token, join = read_page_commands("grow#more-nodes")[:2]
    # An installation of the previous release keeps its open ports, so it is not told this.
    if "--advertise" in owner.type(owner.desk, create_token):
        owner.type(owner.desk, *read_page_commands("grow#open-the-ports"))
    owner.copy(owner.desk, n1, "nodes.token")
    owner.type(n1, join)
    owner.desk.ok(f"strongroom service create worker {SECRETS} --constraint node.name==n1")
    owner.applications.append(Application(n1, restarted=True))
    owner.applications[-1].wait_for_success()


def a_restart_of_the_manager(owner):
    owner.desk.ok("sudo systemctl restart strongroom-manager")


def a_restart_of_the_agents(owner):
    for machine in owner.machines.values():
        machine.ok("sudo systemctl restart strongroom-agent")


def a_rotation_by_hook(owner):
    """Simulate an administrator who rotates the database password with the command from the manual.

    The simulation also rotates that password after each of its events, so this event tests two
    rotations in a row.
    """
    owner.type(owner.desk, read_page_commands("hooks#use-a-hook")[2])


def idle_days(owner):
    owner.pass_days(DAYS[idle_days])
    owner.type(owner.desk, owner.find_advice(owner.desk, "strongroom secret ls", "`(sudo .*?)`"))


def a_new_address(owner):
    owner.desk.lease("10.0.0.5")
    follow_the_manager(owner)


def a_new_host_name(owner):
    owner.desk.ok("sudo sh -c 'echo attic > /etc/hostname; sed -i s/m1/attic/ /etc/hosts'")
    owner.desk.reboot()
    assert owner.desk.ok("uname -n") == "attic\n"
    owner.judge_from_recovery(owner.desk)


def a_late_clock(owner):
    """Reboot all machines while their clocks are two weeks behind, as happens without a clock
    battery. Once the applications work again, move the clocks forward.
    """
    machines = owner.machines.values()
    for machine in machines:
        machine.reboot()
    owner.judge_from_recovery(*machines)
    owner.pass_days(DAYS[a_late_clock])


def a_missing_backup_disk(owner):
    m1, page = owner.desk, read_section(PAGES, "backup#scheduled")
    plug_in = "sudo mount --mkdir -t tmpfs -o uid=strongroom,mode=700 disk /mnt/backups"
    m1.ok(plug_in)
    drop_in = "[Service]\n" + re.search(r"`(ReadWritePaths=.*?)`", page)[1]
    m1.ok(
        "sudo tee /etc/systemd/system/strongroom-manager.service.d/override.conf", drop_in.encode()
    )
    owner.configure_manager(m1, "\n".join(re.findall(r"^backup_[ed].*", page, re.MULTILINE)))
    owner.find_advice(m1, "sudo ls /mnt/backups", r"(\.backup)\n")
    m1.power_off()
    shutil.rmtree(m1.disk / "mnt/backups")
    owner.pass_days(DAYS[a_missing_backup_disk])
    m1.boot()
    owner.judge_from_recovery(m1)
    owner.find_advice(m1, "strongroom status", "(/mnt/backups: No such file)")


def a_new_python(owner):
    m1, python = owner.desk, ROOT / ".tools/other-python"
    if not python.exists():
        pytest.skip("no second Python; `make part-year` installs one")
    packages.download_newest(owner.packages, python / "bin/python3")
    packages.offer_packages(m1, owner.packages)
    m1.replace_python(python)
    m1.reboot()
    for command in read_page_commands(owner.find_advice(m1, "strongroom status", PAGE)):
        owner.type(m1, f"cd clone && {command}")
    owner.judge_from_recovery(m1)


def three_new_addresses(owner):
    if "m2" not in owner.machines:
        owner.live_through(growth_to_three_managers)
        owner.typed.clear()
    managers = [owner.machines[f"m{number}"] for number in (1, 2, 3)]
    for number, machine in enumerate(managers, 1):
        machine.lease(f"10.0.0.2{number}")
    page = owner.find_advice(owner.desk, "strongroom status", f"have new addresses.*{PAGE}")
    for machine, command in zip(managers, read_page_commands(page), strict=True):
        owner.type(machine, command)
    follow_the_manager(owner)


def a_restore_onto_a_new_machine(owner):
    m1, new = owner.desk, owner.add_machine("new", "10.0.0.9")
    m1.ok("test -e last.backup || strongroom backup create last.backup")
    owner.copy(m1, new, "last.backup")
    owner.copy_unlock_key(new)
    for name in owner.machines.keys() & {"m1", "m2", "m3"}:
        owner.machines.pop(name).power_off()
    restore = read_page_commands("backup#restore")[0].replace("FILE", "last.backup")
    printed = owner.type(new, owner.name_key_file(restore))
    owner.install_hook(new)
    (repoint,) = re.findall("`(sudo .* --manager HOST)`", printed)
    if "n1" in owner.machines:
        owner.type(owner.machines["n1"], repoint.replace("HOST", new.address))
    assert new.run("sudo ls /run/strongroom-agent/secrets/web").returncode, "before a decision"
    compare, replace, admit, rotate = re.findall(COMMAND, printed)
    assert [rotate] == read_page_commands("backup#rotate-passwords")
    lost = owner.type(new, compare)
    if "n1" in owner.machines:
        owner.find_advice(new, f"{replace.replace('NAME', 'n1')} --dry-run", "(n1 has called)")
    last_steps = re.findall(COMMAND, owner.type(new, replace.replace("NAME", "m1")))
    if "n1" in owner.machines:
        owner.type(new, admit.replace("NAME", "n1"))
    if "must be rotated" in lost:
        owner.type(new, read_page_commands("backup#replace-or-discard-it")[0])
    if rotate in last_steps:
        owner.type(new, rotate)
    owner.applications[0] = Application(new)
    owner.judge_from_recovery(new)
    new.reboot()
    owner.judge_from_recovery(*owner.machines.values())


def follow_the_manager(owner):
    """After the manager's IP address has changed, give the new address to the node `n1`, if that
    node exists. The test network has no DNS through which the node could find it.
    """
    if n1 := owner.machines.get("n1"):
        advice = owner.find_advice(n1, AGENT_STATUS, r"`(sudo .*?)`.*--update-address`\)")
        owner.type(n1, advice.replace("HOST", owner.desk.address))


DAYS = {idle_days: 31, a_late_clock: 14, a_missing_backup_disk: 2}
YEAR = {
    # Each event, and the most commands that it may take.
    an_upgrade: 2,
    a_second_node: 3,
    a_restart_of_the_manager: 0,
    a_restart_of_the_agents: 0,
    a_rotation_by_hook: 1,
    idle_days: 1,
    a_new_address: 1,
    a_new_host_name: 0,
    a_late_clock: 0,
    a_missing_backup_disk: 0,
    a_new_python: 3,
    growth_to_three_managers: 6,
    three_new_addresses: 4,
    a_restore_onto_a_new_machine: 6,
}


def test_installation_survives_a_year_of_upgrades_outages_and_restores():
    names = {event.__name__: event for event in YEAR}
    chosen = os.environ.get("EVENTS", "").split() or names
    assert set(chosen) <= set(names), f"the events are: {' '.join(names)}"
    events = [event for name, event in names.items() if name in chosen]
    with new_owner(days_ago=sum(DAYS.get(event, 0) for event in events)) as owner:
        commit = packages.PREVIOUS_COMMIT if an_upgrade in events else None
        owner.set_up_first_machine(commit)
        owner.deploy()
        for event in events:
            owner.live_through(event)
            assert len(owner.typed) <= YEAR[event], owner.typed


def test_application_can_log_in_after_all_machines_fail_and_a_backup_is_restored():
    """The database password is rotated after the backup, so the backup holds a password that no
    longer works. No node survives to report that rotation, but the restore procedure must still
    leave the application able to log in.
    """

    def a_backup(owner):
        owner.desk.ok("strongroom backup create last.backup")

    with new_owner() as owner:
        owner.set_up_first_machine()
        owner.deploy()
        owner.live_through(a_backup)  # its rotation revokes the backup's password
        owner.live_through(a_restore_onto_a_new_machine)
        assert len(owner.typed) <= YEAR[a_restore_onto_a_new_machine], owner.typed
