"""Days that begin with a failed rotation, with real programs, databases and built-in hooks.

`make bad-days` plays all such days against models; these few show that the real parts agree. They
spend most of their time waiting, so they share one cluster and run concurrently.
"""

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from strongroom.agent.programs.restart import PROBATION_S
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import Process, empty_cluster, wait_until
from tests.harness.servers.database import (
    HOOK_PASSWORD,
    query_redis,
    redis_admits,
    run_redis,
    write_hook_config,
)
from tests.harness.servers.postgresql import run_postgresql

pytestmark = pytest.mark.needs_root

FIRST = "first"
TIMEOUT_S = 90
PROGRAM = """
password=$(head -c {longest} /run/secrets/db)
{log_in} || {{ echo is crashed; exit 3; }}
echo is working
exec sleep 999
"""
"""Cuts its password after `longest` characters, and ends unless it can log in with that."""


class Site:
    """A service, and its secret, hook and database account, which all have the same name."""

    def __init__(self, name, cluster, stack):
        self.name, self._stack = name, stack
        self.shell, self.agent = open_admin_shell(cluster), cluster.add_agent()
        self._hooks = cluster.base / "hooks"

    def use_redis(self):
        base = self._stack.enter_context(run_redis("unixsocketperm 777"))
        query_redis(base, "ACL", "SETUSER", self.name, "on", f">{FIRST}")
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", "+@all")
        self.admits = partial(redis_admits, base, self.name)
        self._log_in = f'redis-cli -s {base}/socket AUTH {self.name} "$password" | grep -qx OK'
        self._write_hook(type="redis", address=f"{base}/socket")

    def use_postgresql(self):
        server = self._stack.enter_context(run_postgresql())
        server.base.chmod(0o755)  # for the program, which connects to the socket
        password = HOOK_PASSWORD.replace("'", "''")
        server.query(f"CREATE ROLE {self.name} LOGIN PASSWORD '{FIRST}'")
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}'")
        server.query(f"GRANT {self.name} TO strongroom WITH ADMIN OPTION")
        self.admits = partial(server.admits, self.name)
        psql = f"{server.programs}/psql -Xqw -c '' '{server.database} user={self.name}'"
        self._log_in = f"PGPASSWORD=$password {psql}"
        self._write_hook(type="postgresql-one-role", address=server.socket)

    def _write_hook(self, **fields):
        names = {"user": "strongroom", "account": self.name, "secret": self.name}
        write_hook_config(self._hooks, **names, **fields)
        (self._hooks / "db.toml").rename(self._hooks / f"{self.name}.toml")

    def deploy(self, flags=""):
        """Create the service, and start a program that crashes with every generated password."""
        self.run("secret create {0} - --generate password --hook {0}")
        self.run("secret create {0}-other -")
        self.run(
            "service create {0} --secret source={0},target=db --secret {0}-other "
            f"--constraint node.name=={self.agent.name} {flags}"
        )
        self.start_program("--restart-on-change")

    def start_program(self, *flags, is_corrected=False):
        script = PROGRAM.format(longest=999 if is_corrected else 16, log_in=self._log_in)
        argv = [
            self.agent.argv[0], "exec", "--run-dir", str(self.agent.run_dir),
            "--service", self.name, *flags, "--", "sh", "-c", script,
        ]  # fmt: skip
        log = self.shell.home / f"{self.name}.log"
        log.unlink(missing_ok=True)
        self.program = Process(self.name, argv, log, self.shell.env)
        self.program.start()
        self._stack.callback(self.program.stop)
        self.wait_for_program()

    def run(self, line, code=0):
        """Run a command in which `{0}` stands for the name, and return its standard error."""
        done = self.shell.run(*shlex.split(line.format(self.name)), stdin=FIRST.encode())
        assert done.code == code, (line, done)
        return done.stderr

    def fail_rotation(self, flags=""):
        return self.run(f"secret rotate {{0}} --generate --timeout {TIMEOUT_S}s {flags}", code=6)

    def follow_advice(self, message, start):
        command = re.search(f"`strongroom ({start}[^`]*)`", message)
        assert command, message
        self.run(command[1])

    def read_password(self):
        return self.agent.read(self.name, "db").decode()

    def list_alarms(self):
        return {
            finding["code"]: finding["why"]
            for finding in self.shell.json("status")["findings"]
            if any(named["name"].startswith(self.name) for named in finding["objects"])
        }

    def wait_for_program(self):
        def works():
            return re.findall(r"^is (\w+)", self.program.text(), re.MULTILINE)[-1:] == ["working"]

        wait_until(works, "the program logs in", TIMEOUT_S)

    def wait_for_recovery(self, *old_passwords):
        """Wait until the program works, the old passwords do not, and no alarm is left."""
        self.wait_for_program()
        end_s = time.monotonic() + TIMEOUT_S
        while (found := self.list_alarms()) or any(map(self.admits, old_passwords)):
            assert time.monotonic() < end_s, found or "an old password is still valid"
            time.sleep(3)
        assert self.admits(self.read_password())


def three_tries_keep_the_working_password(site):
    site.deploy()
    failed = []
    for _ in range(3):
        site.fail_rotation()
        failed.append(site.read_password())
    wait_until(lambda: not any(map(site.admits, failed[:2])), "the earlier tries are revoked")
    assert site.admits(FIRST)

    site.run("secret rollback {0}")
    assert site.read_password() == FIRST
    site.wait_for_recovery(*failed)


def advised_rollback_restores_the_password_of_a_single_role(site):
    site.deploy()
    site.fail_rotation()
    error = site.fail_rotation()
    failed = site.read_password()

    site.follow_advice(error, "secret rollback")
    assert site.read_password() == FIRST
    site.wait_for_recovery(failed)


def stopped_program_is_repaired_by_a_plain_exec_and_not_by_another_secret(site):
    site.deploy()
    site.fail_rotation()
    site.program.stop()
    site.run("secret rotate {0}-other --generate password --detach")
    time.sleep(PROBATION_S + 10)
    assert site.admits(FIRST)
    assert "rollout_paused" in site.list_alarms()

    site.start_program(is_corrected=True)
    site.wait_for_recovery(FIRST)


def stopped_agent_does_not_cost_a_checked_service_its_password(site):
    site.deploy("--health-process")
    error = site.fail_rotation()
    failed = site.read_password()
    site.program.stop()
    site.agent.stop()
    time.sleep(40)  # the node counts as down after half of that
    assert "service_lacks_tasks" in site.list_alarms()
    assert site.admits(FIRST)

    site.agent.start()
    with ThreadPoolExecutor() as threads:
        rollback = threads.submit(site.follow_advice, error, "rollout rollback")
        wait_until(lambda: site.agent.read(site.name, "db") == FIRST.encode(), "the file is back")
        site.start_program("--restart-on-change")
        rollback.result()
    site.wait_for_recovery(failed)


def rollback_to_a_revoked_password_is_refused_and_its_advice_works(site):
    site.deploy()
    site.fail_rotation("--overlap 0s")
    assert not site.admits(FIRST)
    site.program.stop()
    site.start_program("--restart-on-change", is_corrected=True)

    error = site.run("secret rollback {0} --to 1", code=1)
    assert site.admits(site.read_password())
    site.follow_advice(error, "secret rotate")
    assert not site.admits(FIRST)
    site.wait_for_program()


DAYS = {
    three_tries_keep_the_working_password: Site.use_redis,
    advised_rollback_restores_the_password_of_a_single_role: Site.use_postgresql,
    stopped_program_is_repaired_by_a_plain_exec_and_not_by_another_secret: Site.use_redis,
    stopped_agent_does_not_cost_a_checked_service_its_password: Site.use_redis,
    rollback_to_a_revoked_password_is_refused_and_its_advice_works: Site.use_redis,
}


@pytest.fixture(scope="module")
def results():
    with empty_cluster() as cluster, ExitStack() as stack:
        (cluster.base / "hooks").mkdir(mode=0o755)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        cluster.initialise()
        sites = {}
        for number, (day, use_database) in enumerate(DAYS.items()):
            sites[day] = Site(f"day{number}", cluster, stack)
            use_database(sites[day])
        with ThreadPoolExecutor(len(sites)) as threads:
            finished = {day: threads.submit(day, site) for day, site in sites.items()}
        yield finished


@pytest.mark.parametrize("day", DAYS)
def test_program_can_be_brought_back_after_a_bad_day(results, day):
    results[day].result()
