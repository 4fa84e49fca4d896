"""Running programs get a rotated value, and `secret rotate` lists the programs that did not."""

import asyncio
import json
import os
import shlex
import signal
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import SCRIPTS, open_admin_shell
from tests.harness.clusters.running import Process, running_cluster, wait_until
from tests.harness.host.mounts import reachable_directory
from tests.servers.agent.features.volume_plugin.engine import call

pytestmark = pytest.mark.needs_root

IDLE = "while :; do sleep 0.1; done"
RESTART = ("--secrets-as-env", "--restart-on-change")
SERVER = f"trap 'sleep 0.3; echo stopped; exit' TERM; echo $TOKEN; {IDLE}"


class Application:
    """A test service called `name`, which gets a secret of the same name as the file TOKEN.

    Tests can start programs as this service, rotate the secret, and read the programs' output.
    """

    def __init__(self, cluster, stack, name, *flags):
        self.cluster, self.stack, self.name = cluster, stack, name
        self.shell, self.agent = open_admin_shell(cluster), cluster.agents[0]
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
    with running_cluster() as running:
        running.add_agent(flags=("--docker-plugin", str(running.base / "plugin.sock")))
        yield running


@pytest.fixture
def create(cluster):
    with ExitStack() as stack:
        yield lambda *words: Application(cluster, stack, *words)


def test_reload_signal_is_delayed_until_the_application_has_a_signal_handler(create):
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


def test_secret_rotate_warns_if_a_container_has_no_handler_for_its_reload_signal_yet(
    cluster, create
):
    app, plugin = create("boxed"), cluster.base / "plugin.sock"
    asyncio.run(call(plugin, "VolumeDriver.Create", Name="boxed", Opts={"signal": "USR1"}))
    path = asyncio.run(call(plugin, "VolumeDriver.Mount", Name="boxed", ID="4f"))["Mountpoint"]
    script = (
        f"cd {app.directory}; mount --bind {path} /mnt; umount -l {path}; mkfifo go; echo started;"
        f"read line <go; trap 'echo $(cat /mnt/TOKEN)' USR1; {IDLE}"
    )
    argv = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", script]
    container = Process("container", argv, app.directory / "log", cluster.env)
    container.start()
    app.stack.callback(container.kill)
    wait_until(app.log, "it has started")
    assert "a container does not handle its volume's signal" in app.rotate("two").stderr
    (app.directory / "go").write_text("\n")
    wait_until(lambda: app.log() == ["started", "two"] and not app.error(), "it has arrived")
    assert app.rotate("three").stderr == ""
    wait_until(lambda: app.log() == ["started", "two", "three"], "the next one has arrived")


def test_agent_skips_certificate_renewal_at_startup_if_it_would_restart_a_container(
    cluster, create
):
    app, other = create("steady", "--certificate"), create("volumeless", "--certificate")
    app.agent.kill()
    app.agent.argv = [*app.agent.argv, "--engine-socket", str(cluster.base / "no-engine.sock")]
    app.restart_agent()
    options = {"on-change-restart": "true"}
    asyncio.run(
        call(cluster.base / "plugin.sock", "VolumeDriver.Create", Name="steady", Opts=options)
    )
    app.rotate("two")  # the renewals of that start are done by now
    before = {name: app.agent.read(name, "tls.crt") for name in (app.name, other.name)}
    app.agent.argv = app.agent.argv[:-2]
    app.restart_agent()
    wait_until(lambda: app.agent.read(other.name, "tls.crt") != before[other.name], "a renewal")
    app.rotate("three")
    assert app.agent.read(app.name, "tls.crt") == before[app.name]


@pytest.mark.parametrize(("way", "how"), [("signal", "USR1"), ("command", "/bin/false")])
def test_failed_reload_warning_clears_when_the_application_is_restarted(create, way, how):
    app = create(way, f"--on-change-{way}", how)
    old = app.start("echo old; exec sleep 600")
    assert "a notification is outstanding" in app.rotate("two").stderr
    wait_until(app.error, "it has failed")
    old.stop()
    new = app.start("echo new; exec sleep 600")
    wait_until(lambda: not app.error(), "the warning has gone")
    assert new.running


def test_rotation_reports_a_program_that_still_has_the_old_value_in_its_environment(create):
    app = create("fixed")
    program = app.start(SERVER, "--secrets-as-env")
    named = f"still in the environment of sh (process {program.pid})"
    assert named in app.rotate("two").stderr
    assert app.shell.run("secret", "rollback", "fixed").stderr == ""
    assert named in app.shell.run("secret", "rotate", "fixed", "--generate", "password").stderr
    program.stop()
    wait_until(lambda: not app.error(), "the warning has gone")


def test_exec_restarts_its_program_only_for_a_new_value_and_never_runs_two_copies(create):
    app = create("wrapped", "--certificate", "--logs")
    program = app.start(f"sh -c {shlex.quote(SERVER)}; true", *RESTART)
    certificate = app.agent.read("wrapped", "tls.crt")
    app.restart_agent()
    app.shell.ok("service", "update", "wrapped", "--label-add", "a=b")
    for value in ("one", "two", "three"):
        assert app.rotate(value, "--overlap", "0s").code == 0
        wait_until(lambda value=value: app.log()[-1] == value, "it has the value")
    assert app.log() == ["one", "stopped", "two", "stopped", "three"]
    assert app.agent.read("wrapped", "tls.crt") == certificate
    # Pid 1 has the service's uid, so it must hold nothing that leads out of its namespaces.
    init = Path(f"/proc/{program.pid}/task/{program.pid}/children").read_text().split()[-1]
    held = list(Path(f"/proc/{init}/fd").iterdir())
    assert not [fd for fd in held if fd.is_dir() or str(fd.readlink()).startswith("mnt:")]
    assert program.stop() == 128 + signal.SIGTERM


def test_exec_warns_about_certificate_renewals_only_if_they_will_restart_the_program(create):
    app = create("renewed", "--certificate")

    def is_warned(*flags):
        done = app.shell.run_program(
            str(SCRIPTS / "strongroom-agent"), "exec", "--run-dir", str(app.agent.run_dir),
            "--service", "renewed", *flags, "--", "true",
        )  # fmt: skip
        assert done.code == 0, done
        return "strongroom ca update --service-ttl" in done.stderr

    assert is_warned("--restart-on-change") is True
    assert not is_warned()
    app.shell.ok("service", "update", "renewed", "--no-certificate")
    assert not is_warned("--restart-on-change")


def test_program_crashed_by_a_new_secret_value_restarts_after_the_value_is_rolled_back(create):
    app = create("fragile")
    script = f"TOKEN=$(cat /run/secrets/TOKEN); [ $TOKEN = bad ] && sleep 3 && exit 3; {SERVER}"
    program = app.start(script, "--restart-on-change")
    done = app.rotate("bad", "--on-failure", "rollback")
    assert done.code == 6
    assert "rolled back" in done.stderr
    assert "the program failed after its restart" in done.stderr
    wait_until(lambda: app.log() == ["one", "stopped", "one"], "it runs again")
    done = app.rotate("bad")
    assert done.code == 6
    assert "`strongroom secret rollback fragile --to 1`" in done.stderr
    assert app.error()
    os.kill(program.pid, signal.SIGHUP)
    app.cluster.rotate("fragile", b"good")
    wait_until(lambda: app.log()[-1] == "good", "a reload did not end the wait")
    assert program.stop() == 0


def test_rollout_paused_by_an_application_crash_finishes_when_the_application_recovers(create):
    app = create("stopped")
    failing = app.start(f'[ "$TOKEN" = one ] || exit 3; {SERVER}', *RESTART)
    assert app.rotate("bad").code == 6
    failing.kill()
    app.restart_agent()
    time.sleep(2)  # for the agent's first reports
    assert "failed after its restart" in app.error(), "only a running program is a repair"

    done = app.rotate("untried", "--detach", "--format", "json")
    rollout = f"/v1/rollouts/{json.loads(done.stdout)['rollout']}"
    wait_until(lambda: not app.error(), "nothing has failed with the new value")
    assert app.start("echo crashes; exit 3", *RESTART).child.wait() == 3
    wait_until(
        lambda: app.cluster.ok("GET", rollout)["state"] == "paused",
        "a failure at the first start counts too",
    )
    app.start(SERVER, *RESTART)
    assert app.cluster.ok("GET", rollout)["state"] == "paused"
    wait_until(lambda: app.cluster.ok("GET", rollout)["state"] == "finished", "it has run")


def test_rotate_waits_until_the_program_has_restarted_with_or_without_a_canary_rollout(create):
    app = create("sound")
    app.start(SERVER, *RESTART)
    done = app.rotate("two")
    assert done.code == 0
    assert done.stderr == ""
    assert app.log()[-1] == "two"
    assert app.error() == ""
    done = app.rotate("three", "--canary", "1", "--format", "json")
    assert done.code == 0
    assert done.stderr == ""
    assert app.log()[-1] == "three"
    assert json.loads(done.stdout)["progress"]["elapsed_s"] >= 10


def test_secret_rotate_warns_about_each_application_that_still_uses_the_old_value(create):
    app = create("mixed", "--update-patience", "1s")
    stale = app.start(SERVER, "--secrets-as-env")
    app.start(f"trap '' TERM; echo $TOKEN; {IDLE}", *RESTART)
    warning = app.rotate("two").stderr
    assert "has not finished its restart" in warning
    assert f"environment of sh (process {stale.pid})" in warning
    assert app.error().startswith("the old value is still")


def test_exec_command_says_why_it_waits_if_the_agent_has_not_reached_any_manager():
    with running_cluster(agents=1) as cluster:
        shell, (agent,) = open_admin_shell(cluster), cluster.agents
        agent.kill()
        cluster.managers[0].kill()
        agent.start()
        words = ("exec", "--run-dir", str(agent.run_dir), "--service", "two", "true")
        waiting = shell.start(*words, program="strongroom-agent")
        try:
            wait_until(lambda: "waiting" in waiting.text(), "it says why it waits")
        finally:
            waiting.kill()
        assert "has reached no manager" in waiting.text()
        assert "check the name" not in waiting.text()


def test_health_check_after_a_rotation_tests_the_restarted_program_not_the_old_process(create):
    app = create("judged")
    app.start(SERVER.replace("sleep 0.3", "[ $TOKEN = one ] && sleep 2"), *RESTART)
    check = json.dumps(["/bin/sh", "-c", f"[ $(tail -n 1 {app.directory}/log) != bad ]"])
    timing = ("--health-interval", "500ms", "--health-retries", "1", "--update-monitor", "0s")
    app.shell.ok("service", "update", "judged", "--health-cmd", check, *timing)
    done = app.rotate("bad", "--on-failure", "rollback")
    assert done.code == 6, done.stderr
    assert "unhealthy: exit status 1" in done.stderr, done.stderr
    assert app.log() == ["one", "stopped", "bad", "stopped", "one"]


def test_several_rotations_while_a_program_is_stopping_cause_only_one_restart(create):
    """`strongroom-agent exec` can restart a program when its secret changes. A program that is slow
    to stop must be restarted once, with the newest value.

    If `exec` itself gets SIGTERM while the program is stopping, it must exit without a restart.
    """
    app = create("busy", "--update-patience", "1s")
    stop = "trap : TERM; echo stopping; until rm go; do sleep 0.1; done; exit 9"
    program = app.start(f"trap '{stop}' TERM; echo $TOKEN; {IDLE}", *RESTART)
    app.cluster.rotate("busy", b"two")
    assert "has not finished its restart" in app.rotate("three").stderr
    assert app.error() == ""
    (app.directory / "go").touch()
    wait_until(lambda: "three" in app.log(), "it has the newest value")
    app.cluster.rotate("busy", b"four")
    wait_until(lambda: app.log()[-1] == "stopping", "it stops")
    os.kill(program.pid, signal.SIGTERM)
    (app.directory / "go").touch()
    assert program.wait() == 9
    assert app.log() == ["one", "stopping", "three", "stopping"]
