"""Running programs get a rotated value, and `secret rotate` names those that lack it."""

import json
from contextlib import ExitStack

import pytest

from tests.support.command_line import admin_shell
from tests.support.mounts import reachable_directory
from tests.support.running import running_cluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.needs_root]

IDLE = "while :; do sleep 0.1; done"


class Application:
    """A service with a secret of the same name in the file TOKEN. Its programs write to `log`."""

    def __init__(self, cluster, stack, name, *flags):
        self.cluster, self.stack, self.name = cluster, stack, name
        self.shell, self.agent = admin_shell(cluster), cluster.agents[0]
        self.directory = stack.enter_context(reachable_directory())
        self.directory.chmod(0o777)
        cluster.create_secret(name, b"one")
        self.shell.ok("service", "create", name, "--secret", f"source={name},target=TOKEN", *flags)

    def start(self, script, *flags):
        before = self.log()
        program = self.shell.start(
            "exec", "--run-dir", str(self.agent.run_dir), "--service", self.name, *flags, "--",
            "sh", "-c", f"cd {self.directory}; exec >>log; {script}", program="strongroom-agent",
        )  # fmt: skip
        self.stack.callback(program.kill)
        wait_until(lambda: self.log() != before, "it has started")
        return program

    def rotate(self, value, *flags):
        return self.shell.run("secret", "rotate", self.name, "-", *flags, stdin=value.encode())

    def log(self):
        file = self.directory / "log"
        return file.read_text().split() if file.exists() else []

    def error(self):
        return self.cluster.ok("GET", f"/v1/services/{self.name}/tasks")["tasks"][0]["error"]

    def restart_agent(self):
        self.agent.kill()
        before = self.agent.text().count("assignments.applied")
        self.agent.start()
        wait_until(lambda: self.agent.text().count("assignments.applied") > before, "it is back")


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(1, 1) as running:
        yield running


@pytest.fixture
def create(cluster):
    with ExitStack() as stack:
        yield lambda *words: Application(cluster, stack, *words)


def test_signal_is_owed_to_a_starting_program_across_a_restart_of_the_agent(create):
    app = create("slow", "--on-change-signal", "USR1")
    reload = "trap 'echo $(cat /run/secrets/TOKEN)' USR1"
    app.start(f"mkfifo go; echo started; read line <go; {reload}; {IDLE}")
    for value in ("two", "three"):
        done = app.rotate(value, "--format", "json")
        assert done.code == 0
        assert "(service slow): no program handles SIGUSR1" in done.stderr
        assert json.loads(done.stdout)["progress"]["not_notified"][0]["service"] == "slow"
    app.restart_agent()
    assert "no program handles" in app.error()
    (app.directory / "go").write_text("\n")
    wait_until(lambda: app.log() == ["started", "three"] and not app.error(), "it has arrived")
    assert app.rotate("four").stderr == ""


@pytest.mark.parametrize(("way", "how"), [("signal", "USR1"), ("command", "/bin/false")])
def test_warning_goes_when_a_newer_program_runs(create, way, how):
    app = create(way, f"--on-change-{way}", how)
    old = app.start("echo old; exec sleep 600")
    assert "a notification is outstanding" in app.rotate("two").stderr
    wait_until(app.error, "it has failed")
    old.stop()
    new = app.start("echo new; exec sleep 600")
    wait_until(lambda: not app.error(), "the warning has gone")
    assert new.running
