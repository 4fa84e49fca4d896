"""Checks that two replicas keep logging in to real databases while their passwords rotate.

Each client program has its own account at each database. With a shared account, a rotation would
wait for the slowest program, which would hide a premature revocation from the others. Old passwords
get no grace period (overlap).
"""

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from tests.harness.clients import login_client
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import SCRIPTS, Process, empty_cluster, wait_until
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import mariadb_admits, query_redis, run_mariadb, run_redis
from tests.harness.servers.postgresql import run_postgresql

HOOK_TYPES = tuple(login_client.LOG_IN)
ONE_ROLE = "postgresql-one-role"
CLIENT = Path(login_client.__file__).read_text()
DRAIN_S = 8
_HOOKS_PASSWORD = "of-the-hook"
_TIMEOUT_S = 240


class Account(NamedTuple):
    """A database account. Its rotation hook and its secret have the same name as the account."""

    name: str
    program: str
    hook_type: str
    port: int

    @property
    def variable(self):
        return f"{self.name.upper()}_PASSWORD"

    @property
    def argument(self):
        return f"{self.hook_type}:{self.port}:{self.name}"

    def admits(self, password):
        return login_client.LOG_IN[self.hook_type](self.port, self.name, password) == "ok"


def _start_server(stack, hook_type, names):
    """Start a database with the accounts `names` and a rotation hook's account; return its port."""
    if hook_type.startswith("postgresql"):
        server = stack.enter_context(run_postgresql())
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{_HOOKS_PASSWORD}'")
        for name in names:
            server.query(f"CREATE ROLE {name} {'LOGIN' * (hook_type == ONE_ROLE)} ADMIN strongroom")
        return server.port
    (port,) = find_free_ports(1)
    if hook_type == "mariadb":
        base = stack.enter_context(run_mariadb(port=port))
        statements = [
            f"CREATE USER strongroom@localhost IDENTIFIED BY '{_HOOKS_PASSWORD}'",
            "GRANT CREATE USER ON *.* TO strongroom@localhost",
            "GRANT SELECT ON mysql.global_priv TO strongroom@localhost",
            *(
                f"CREATE USER {name}@localhost IDENTIFIED BY '{make_initial_password(name)}'"
                for name in names
            ),
        ]
        assert mariadb_admits(base, "root", "", ";".join(statements))
        return port
    base = stack.enter_context(run_redis("bind 127.0.0.1", arguments=("--port", str(port))))
    query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{_HOOKS_PASSWORD}", "+@all")
    for name in names:
        query_redis(base, "ACL", "SETUSER", name, "on")
    return port


def make_initial_password(name):
    return f"before-the-first-rotation-of-{name}"


def _write_hook_file(directory, account):
    fields = {
        "type": account.hook_type,
        "address": f"127.0.0.1:{account.port}",
        "user": "strongroom",
        "password_file": "password",
        "account": account.name + "@localhost" * (account.hook_type == "mariadb"),
        "secret": account.name,
    }
    lines = (f'{key} = "{value}"\n' for key, value in fields.items())
    (directory / f"{account.name}.toml").write_text("".join(lines))


@contextmanager
def login_trial(programs, hook_types):
    """Start databases, and three managers that can rotate their passwords; yield a `LoginTrial`.

    The cluster has no nodes yet.
    """
    with ExitStack() as stack:
        accounts = []
        for hook_type in hook_types:
            names = {f"{program}_{hook_type.replace('-', '_')}": program for program in programs}
            port = _start_server(stack, hook_type, names)
            accounts += [Account(name, program, hook_type, port) for name, program in names.items()]
        cluster = stack.enter_context(empty_cluster("etcd"))
        hooks = cluster.base / "hooks"
        hooks.mkdir(mode=0o700)
        (hooks / "password").write_text(_HOOKS_PASSWORD)
        (hooks / "password").chmod(0o600)
        for account in accounts:
            _write_hook_file(hooks, account)
        cluster.manager_flags = ("--hook-directory", str(hooks))
        yield LoginTrial(cluster.initialise(3), accounts, stack)


class LoginTrial:
    """Rotates all accounts' passwords in parallel, and checks the logs for failed logins."""

    def __init__(self, cluster, accounts, stack):
        self.cluster, self.accounts, self.stack = cluster, accounts, stack
        self.shell = open_admin_shell(cluster)
        self.logs = {}
        """For each program, a function for each replica that returns its output."""
        self.files = {}
        """For each account, a node's file with its password."""
        self._announced_gaps = set()

    def attach_hooks(self):
        """Attach a rotation hook to each secret, and rotate once to set the database passwords."""
        for account in self.accounts:
            name = account.name
            done = self.shell.run("secret", "update", name, "--generate=password", "--hook", name)
            assert done.code == 0, done
            if "logins fail" in done.stderr:
                self._announced_gaps.add(account)
        with ThreadPoolExecutor(len(self.accounts)) as pool:
            list(pool.map(self._rotate, self.accounts))

    def start_replicas(self, program, flags, arguments):
        """Create a service, and run the login client under `exec` on each node."""
        accounts = [account for account in self.accounts if account.program == program]
        files = [
            f"--secret=source={account.name},target={account.variable}" for account in accounts
        ]
        self.shell.ok("service", "create", program, "--replicas=2", *files)
        for agent in self.cluster.agents:
            argv = [str(SCRIPTS / "strongroom-agent"), "exec", "--run-dir", str(agent.run_dir)]
            argv += ["--service", program, *flags, "--", "python3", "-c", CLIENT, *arguments]
            argv += [account.argument for account in accounts]
            replica = Process(program, argv, agent.base / f"{program}.log", self.cluster.env)
            replica.start()
            self.stack.callback(replica.kill)
            self.logs.setdefault(program, []).append(replica.text)
            self.files |= {account: agent.mount(program) / account.variable for account in accounts}

    def run(self, by_hand, by_schedule):
        """Rotate passwords manually, then by schedule, and check that no database login fails.

        A manager is killed during each of the two phases.
        """
        for number in range(by_hand):
            with self._expect_rotation(), ThreadPoolExecutor(len(self.accounts)) as pool:
                before = self._read_passwords()
                commands = pool.map(self._rotate, self.accounts)
                if number == by_hand // 2:
                    self._kill_manager_at_delivery(before)
                list(commands)
        if by_schedule:
            self._rotate_by_schedule(by_schedule)
        for account in self.accounts:
            self._check_logins(account, by_hand + by_schedule)
        assert self._announced_gaps == {
            account for account in self.accounts if account.hook_type == ONE_ROLE
        }

    def _rotate(self, account):
        self.shell.ok("secret", "rotate", account.name, "--generate", "--timeout=100s")

    @contextmanager
    def _expect_rotation(self):
        self._await_logins()
        before = self._read_passwords()
        yield
        self._await_revocations(before)
        self._await_logins()

    def _rotate_by_schedule(self, count):
        for manager in self.cluster.managers:
            if not manager.running:
                manager.start()
        self.cluster.unlock_all()
        for account in self.accounts:
            self.shell.ok("secret", "update", account.name, "--rotate-every", "1m")
        for number in range(count):
            before = self._read_passwords()
            if number == count // 2:
                self._kill_manager_at_delivery(before)
            self._await_revocations(before)
        self._await_logins()

    def _kill_manager_at_delivery(self, before):
        """Kill the manager that runs the password rotations, as soon as a new password is
        delivered.

        `before` has each account's old password. Only the last account's secret file is watched.
        """
        last = self.accounts[-1]
        wait_until(lambda: self.files[last].read_text() != before[last], "a new file", _TIMEOUT_S)

        def took_duties_at(manager):
            lines = re.findall(r'^\{.*"duty\.taken".*$', manager.text(), re.MULTILINE)
            return json.loads(lines[-1])["timestamp"] if lines else ""

        holder = max(self.cluster.managers, key=took_duties_at)
        assert took_duties_at(holder)
        holder.kill()

    def _read_passwords(self):
        return {account: file.read_text() for account, file in self.files.items()}

    def _await_revocations(self, before):
        for account, old in before.items():

            def is_revoked(account=account, old=old):
                return self.files[account].read_text() != old and not account.admits(old)

            wait_until(is_revoked, f"{account.name} has lost its old password", _TIMEOUT_S)

    def _await_logins(self):
        for account, file in self.files.items():

            def have_logged_in(account=account, file=file):
                last = [(login_client.hash_password(file.read_text()), "ok")]
                return [logins[-1:] for logins in self._read_logins(account)] == [last, last]

            wait_until(have_logged_in, f"both replicas log in as {account.name}", _TIMEOUT_S)

    def _read_logins(self, account):
        """Return each replica's logins: the digest of the password, and the result."""
        line = re.compile(rf"login {account.name} (\w+) (.*)\n")
        return [line.findall(read()) for read in self.logs[account.program]]

    def _check_logins(self, account, rotations):
        for logins in self._read_logins(account):
            failed = [login for login in logins if login[1] != "ok"]
            gaps = [len(list(same)) for login, same in groupby(logins) if login[1] != "ok"]
            sys.stdout.write(f"{account.name}: {len(logins)} logins, failed in a row: {gaps}\n")
            worked = {digest for digest, result in logins if result == "ok"}
            assert len(worked) > rotations, (account.name, worked)
            if account.hook_type != ONE_ROLE:
                assert not failed, (account.name, gaps, failed[0])
