"""Real applications keep working through rotations, a manager crash and an agent restart.

No request fails, except while an application that the manual says to restart is not listening.
"""

import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path

import pytest

from tests.harness.clients.logins import LoginTrial, login_trial, make_initial_password
from tests.harness.clients.visitors import NOT_LISTENING, OK, RequestLoop
from tests.harness.clusters.running import wait_until
from tests.systems.applications.applications import APPLICATIONS, GITEA, PACKAGES, unpack_packages

pytestmark = pytest.mark.needs_root

PAUSE_S = 0.5
TIMEOUT_S = 600


class Story(LoginTrial):
    """A test scenario that rotates the database passwords of real applications, such as WordPress,
    while sending them requests.
    """

    def set_up(self, root):
        self.agent = self.cluster.add_agent()
        self.applications = []
        for uid, (kind, account) in enumerate(
            zip(APPLICATIONS, self.accounts, strict=True), 23_501
        ):
            application = kind(account, uid, root, self.agent, self.shell)
            self.applications.append(application)
            name = application.name
            self.run_sql(
                f"CREATE DATABASE {name}; GRANT ALL ON {name}.* TO {account.name}@localhost"
            )
            self.shell.ok(
                "secret",
                "create",
                account.name,
                "-",
                stdin=make_initial_password(account.name).encode(),
            )
            self.shell.ok(
                "secret", "update", account.name, "--generate=password", "--hook", account.name
            )
            application.create_service()
            self.files[account] = self.agent.mount(name) / "DB_PASSWORD"
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._start, self.applications))
        self.visitors = {
            application: self.stack.enter_context(RequestLoop(application.request, PAUSE_S))
            for application in self.applications
        }
        self.judged = dict.fromkeys(self.applications, 0)

    def _start(self, application):
        # A later mount might not reach the application's namespace.
        wait_until(self.files[application.account].exists, "its files have arrived")
        application.prepare()
        application.start()
        self.stack.callback(self._stop, application.program)
        wait_until(application.is_listening, f"{application.name} listens", TIMEOUT_S)
        application.install()
        assert application.request() == OK

    def _stop(self, program):
        program.kill()
        if sys.exception():
            sys.stderr.write(f"--- {program.name}\n{program.text()[-4000:]}\n")

    def run_sql(self, statements):
        client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{self.accounts[0].port}", "-uroot"]
        subprocess.run([*client, "-e", statements], check=True)

    def rotate_all(self, *, kill_manager=False):
        before = self._read_passwords()
        with ThreadPoolExecutor() as pool:
            commands = pool.map(self._rotate, self.accounts)
            if kill_manager:
                self._kill_manager_at_delivery(before)
            list(commands)
        self._await_revocations(before)
        self.check_requests("rotation", restarts=True)
        self.end_sessions()
        self.check_requests("new sessions")

    def _rotate(self, account):
        command = self.shell.start("secret", "rotate", account.name, "--generate")
        self.stack.callback(command.kill)
        assert command.wait(TIMEOUT_S) == 0, command.text()

    def restart_agent(self):
        self.agent.kill()
        self.check_requests("without an agent")
        self.agent.start()
        self.cluster.create_secret("later", b"shows that the agent is back")
        self.cluster.create_service("later", 23_500, "later")
        self.check_requests("a new agent")

    def end_sessions(self):
        """Close every application's database connections, so that it must log in again. An open
        connection would keep working even if the application had an outdated password.
        """
        for application, visitor in self.visitors.items():
            with visitor.between_requests:
                self.run_sql(f"KILL USER {application.account.name}")

    def check_requests(self, step, *, restarts=False):
        """Wait until each application has received more requests, and assert that all requests
        since the last call succeeded.

        With `restarts`, an application that restarts to load a new password may be unreachable for
        one period. `step` labels the output.
        """
        for application, results in self.take_results().items():
            runs = [result for result, _ in groupby(results)]
            failed = len(results) - results.count(OK)
            sys.stdout.write(f"{step}: {application.name}: {failed} of {len(results)} failed\n")
            allowed = [[OK]]
            if restarts and application.restart_flags:
                allowed += [[OK, NOT_LISTENING, OK], [NOT_LISTENING, OK]]
            assert runs in allowed, (step, application.name)

    def take_results(self):
        enough = {
            application: len(visitor.results) + 5 for application, visitor in self.visitors.items()
        }
        wait_until(
            lambda: all(
                len(self.visitors[application].results) >= enough[application]
                for application in enough
            ),
            "each application has had five more requests",
            TIMEOUT_S,
        )
        taken = {
            application: self.visitors[application].results[start:]
            for application, start in self.judged.items()
        }
        for application, results in taken.items():
            self.judged[application] += len(results)
        return taken


@contextmanager
def new_story():
    if not (PACKAGES.exists() and GITEA.exists()):
        pytest.skip("the applications are missing; run tools/setup_applications.sh")
    names = [kind.__name__.lower() for kind in APPLICATIONS]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as root:
        unpack_packages(root)
        with login_trial(names, ["mariadb"]) as trial:
            story = Story(trial.cluster, trial.accounts, trial.stack)
            story.set_up(Path(root))
            yield story


def test_applications_serve_requests_while_database_passwords_are_rotated():
    with new_story() as story:
        story.check_requests("start")
        first_set = (story.agent.mount("wordpress") / "..data").resolve()
        story.rotate_all()
        story.rotate_all(kill_manager=True)
        story.restart_agent()
        story.rotate_all()
        wait_until(lambda: not first_set.exists(), "the first files are erased", TIMEOUT_S)
        story.check_requests("erased files")

        # The control: no request succeeds without a login at the database.
        for account in story.accounts:
            story.run_sql(f"ALTER USER {account.name}@localhost ACCOUNT LOCK")
        story.end_sessions()
        assert OK not in [results[-1] for results in story.take_results().values()]
