"""A simulated cluster and the user who types commands at it."""

import re
import shlex

import pytest

from strongroom.cluster.client import failures
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster


class ShellUser:
    """Runs commands and keeps the last message printed, so that a test can do what it suggests."""

    def __init__(self, shell):
        self.shell, self.home, self.message = shell, shell.home, ""

    def run_ok(self, line, stdin=b""):
        done = self.shell.run(*shlex.split(line), stdin=stdin)
        assert done.code == 0, done
        self.message = done.stdout + done.stderr
        return done.stdout

    def run_failing(self, code, line, stdin=b""):
        done = self.shell.run(*shlex.split(line), stdin=stdin)
        assert done.code == code, done
        self.message = done.stderr

    def extract_from_message(self, pattern, **placeholders):
        """Return the pattern's first group in the last message, with placeholders filled in."""
        found = re.search(pattern, self.message)
        assert found, self.message
        return re.sub(r"\b[A-Z_]+\b", lambda word: placeholders.get(word[0], word[0]), found[1])

    def command(self, start, **placeholders):
        return self.extract_from_message(f"`strongroom ({start}[^`]*)`", **placeholders)

    def follow_advice(self, start, stdin=b"", **placeholders):
        return self.run_ok(self.command(start, **placeholders), stdin)

    def inspect(self, noun, name):
        return self.shell.json(noun, "inspect", name)


@pytest.fixture
def cluster(monkeypatch):
    """One manager and the node n1, whose service `web` has the secret `db`."""
    with simulated_cluster(agents=1) as running:
        # The commands run on the manager's machine.
        monkeypatch.setattr(failures.explain, "__defaults__", (get_admin_socket(running),))
        running.create_secret("db", b"one")
        running.create_service("web", 1001, "db")
        yield running


@pytest.fixture
def admin(cluster):
    return ShellUser(open_admin_shell(cluster, InProcessCommandLine))


def get_admin_socket(cluster):
    return str(cluster.managers[0].admin_socket)


def enrol_operator(cluster, admin, name, role="member"):
    """Add an operator, and return them as a user with a shell of their own."""
    user = ShellUser(InProcessCommandLine(cluster.base / name))
    token = admin.run_ok(f"operator add {name} --role {role}")
    user.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    return user
