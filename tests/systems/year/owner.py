"""Simulates the administrator of an installation, with its machines and a PostgreSQL database."""
# ruff: noqa: T201  # the story shows its progress

import json
import re
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, ROOT, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.host.booted import BootedMachine, create_bootable_network
from tests.harness.host.pasting import reply_to_prompts, with_terminal
from tests.harness.network.netns import enter_network_of
from tests.harness.servers.postgresql import run_postgresql
from tests.systems.year import packages
from tests.systems.year.application import Application

(INSTALL,), (FIRST_SETUP,) = (
    re.findall(r"```sh\n(.*?)\n```", read_section(ROOT, place), re.DOTALL)
    for place in ("README#try-it", "README#keep-a-cluster")
)
DATABASE = "10.0.0.250"
SECRETS = "--secret db-password --config source=db-url,target=DATABASE_URL"
HOOK = """
type = "postgresql"
address = "{address}"
ca_file = ""
user = "strongroom"
password_file = "db.password"
account = "web"
secret = "db-password"
"""


class Owner:
    def __init__(self, stack, days_ago):
        self._stack = stack
        self._site = stack.enter_context(create_bootable_network())
        self.days_ago = days_ago
        """How far the clocks are set back. It ends at 0, as libfaketime cannot affect etcd."""
        self.packages = self._site.home / "packages"
        self.machines, self.applications = {}, []
        self.unlock_key = ""
        """The key that `setup` printed."""
        self._is_hook_stored = None
        self.typed = []
        """The commands that the administrator has run to handle the current event."""
        packages.download_newest(self.packages)
        with enter_network_of(self._site.add("database", DATABASE).holder.pid):
            server = run_postgresql(listen_addresses=DATABASE, log_statement="none")
            self._database = stack.enter_context(server)
        self._database.set_hba("host all all 10.0.0.0/24 scram-sha-256")
        self._database.query(
            "CREATE ROLE web; CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD 'of the hook'; "
            "GRANT web TO strongroom WITH ADMIN OPTION"
        )

    @property
    def desk(self):
        """The machine from which the administrator manages the cluster."""
        return self.machines.get("m1") or self.machines["new"]

    def add_machine(self, name, address, commit=None):
        machine = self.machines[name] = BootedMachine(self._site.add(name, address))
        self._stack.callback(machine.power_off)
        machine.lease(address)
        if self.days_ago:
            machine.set_calendar(-self.days_ago)
        machine.install_etcd()
        machine.boot()
        self.install_package(machine, commit, "/usr/bin/python3" if commit else sys.executable)
        return machine

    def install_package(self, machine, commit=None, python=sys.executable):
        if commit:
            packages.download_locked(self.packages, commit, python)
        packages.offer_packages(machine, self.packages)
        packages.check_out(machine, commit)
        install = INSTALL.replace("-m venv", "-m venv --clear")  # as upgrade.md, for a new Python
        machine.ok(f"set -e; PATH={Path(python).resolve().parent}:$PATH; cd clone\n{install}")

    def set_up_first_machine(self, commit=None):
        """Install m1 with the README's commands. The previous release writes a key file then."""
        machine = self.add_machine("m1", "10.0.0.1", commit)
        self.type(machine, FIRST_SETUP)
        self.unlock_key = self.unlock_key or machine.ok("sudo cat /root/unlock.key").strip()

    def pass_days(self, days):
        self.days_ago -= days
        for machine in self.machines.values():
            machine.set_calendar(-self.days_ago)
        # A running manager caches the calendar for a second, and would date a certificate back.
        time.sleep(2)

    def type(self, machine, command):
        """Run a command on a pseudo-terminal of `machine`, assert that it succeeds, and return its
        output. If `strongroom setup` asks who should unlock the manager, reply `systemd`. If it
        asks for the unlock key, paste that.
        """
        self.typed.append(command)
        words = machine.words(with_terminal(command))
        screen = reply_to_prompts(words, unlock="systemd", key=self.unlock_key)
        print(f"{machine.name}$ {command}\n{screen.text}")
        assert screen.code == 0, (machine.name, command, screen.text)
        self.unlock_key = screen.key or self.unlock_key
        return screen.text

    def find_advice(self, machine, command, pattern):
        """Return the fix that a diagnostic command, such as `strongroom status`, suggests.
        `command` is repeated until its output matches the regular expression `pattern`, whose first
        group must capture the suggestion.
        """

        def search():
            return re.search(pattern, machine.run(f"{command} 2>&1").stdout.decode())

        return wait_until(search, f"`{command}` on {machine.name} says {pattern}")[1]

    def copy(self, source, target, *files):
        for file in files:
            content = source.run(f"sudo cat {file}").stdout
            target.ok(f"umask 077; cat > $(basename {file})", content)

    @staticmethod
    def name_key_file(command):
        """Let `command` read the file of `copy_unlock_key`."""
        return command.replace("--unlock-key-file -", "--unlock-key-file unlock.key")

    def copy_unlock_key(self, target):
        target.ok("umask 077; cat > unlock.key", self.unlock_key.encode())

    def configure_manager(self, machine, settings):
        machine.ok("sudo tee -a /etc/strongroom/manager.toml", f"{settings}\n".encode())
        machine.ok("sudo systemctl daemon-reload && sudo systemctl restart strongroom-manager")
        self.find_advice(
            machine, "sudo strongroom status --admin-socket --format json", '("ready": true)'
        )

    def install_hook(self, machine):
        """Give a manager the hook. Only the previous release's hook needs files on each one."""
        description = HOOK.format(address=f"{DATABASE}:{self._database.port}")
        if self._is_hook_stored is None:
            self._is_hook_stored = not machine.run("strongroom hook add --help").returncode
            if self._is_hook_stored:
                machine.ok("tee db.toml", description.replace("db.password", "-").encode())
                machine.ok("sudo strongroom hook add db.toml", b"of the hook")
        if self._is_hook_stored:
            return
        for name, text in {"db.toml": description, "db.password": "of the hook"}.items():
            install = (
                f"sudo install -D -o strongroom -m 600 /dev/stdin /etc/strongroom/hooks/{name}"
            )
            machine.ok(install, text.encode())
        self.configure_manager(machine, 'hook_directory = "/etc/strongroom/hooks"')

    def deploy(self):
        """Set up a rotation hook, a database password and a sample application on the
        administrator's machine, with commands from the manual.
        """
        self.install_hook(self.desk)
        for command in read_page_commands("hooks#use-a-hook")[:2]:
            self.desk.ok(command)
        (url,) = re.findall(
            r"^postgres://.*@", read_section(PAGES, "hooks#postgresql"), re.MULTILINE
        )
        url += f"{DATABASE}:{self._database.port}/postgres?connect_timeout=20"
        self.desk.ok("strongroom config create db-url --template -", url.encode())
        self._wait_for_only_role()
        self.desk.ok(f"strongroom service create web {SECRETS} --constraint node.name==m1")
        self.applications.append(Application(self.desk))
        self.applications[0].wait_for_success()

    def judge_from_recovery(self, *machines):
        for application in self.applications:
            if application.machine in machines:
                application.judge_from_recovery()

    def live_through(self, event):
        """Run the function `event`, which simulates an incident such as a reboot or an upgrade.
        Then rotate the database password, and check that the sample applications kept working.
        """
        print(f"== {event.__name__}")
        start_s, self.typed = time.monotonic(), []
        event(self)
        wait_until(self._are_nodes_ready, "every node is ready")
        before = self._list_roles()
        print(self.desk.ok("strongroom secret rotate db-password --generate 2>&1"))
        assert before - self._list_roles(), "the old password is revoked"
        for application in self.applications:
            application.wait_for_success(old_roles=before)
        attempts = sum(application.check_attempts() for application in self.applications)
        seconds = time.monotonic() - start_s
        print(
            f"== {event.__name__}: {len(self.typed)} commands, {attempts} attempts, {seconds:.0f} s"
        )

    def print_logs(self):
        for machine in self.machines.values():
            logs = "sudo journalctl -n 50 -u 'strongroom*' -u web; tail -n 5 /var/log/application"
            print(f"-- {machine.name}\n{machine.run(logs).stdout.decode()}")
        print(self.desk.run("strongroom status 2>&1").stdout.decode())

    def _are_nodes_ready(self):
        nodes = json.loads(self.desk.run("strongroom node ls --format json").stdout or "[]")
        return nodes and all(node["state"] == "ready" for node in nodes)

    def _list_roles(self):
        """Return the versions' roles that have a password. A revoked one stays for its sessions."""
        query = "SELECT rolname FROM pg_authid WHERE rolname LIKE 'web_%' AND rolpassword NOTNULL"
        return set(self._database.query(query).split())

    def _wait_for_only_role(self):
        wait_until(lambda: len(self._list_roles()) == 1, "the hook has created a role")


@contextmanager
def new_owner(days_ago=0):
    with ExitStack() as stack:
        owner = Owner(stack, days_ago)
        try:
            yield owner
        except Exception:
            owner.print_logs()
            raise


def growth_to_three_managers(owner, commit=None):
    m1 = owner.desk
    m1.ok("strongroom backup create last.backup")
    *on_m1, join = (
        command.replace("10.0.0.1", m1.address)
        for command in read_page_commands("grow#two-more-managers")
        if "strongroom" in command
    )
    for command in on_m1:
        owner.type(m1, command)
    for number in (2, 3):
        machine = owner.add_machine(f"m{number}", f"10.0.0.{number}", commit)
        owner.copy(m1, machine, f"m{number}.token")
        owner.type(machine, join.replace("m2", machine.name))
        owner.install_hook(machine)
    assert sorted(m1.ok("strongroom manager ls -q").split()) == ["m1", "m2", "m3"]
