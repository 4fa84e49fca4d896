"""Run the provisioning script of docs/how-to/automate.md repeatedly, as a CI job would."""

import json
import re
import shutil

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import SCRIPTS, running_cluster, wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.host.faketime import build_faketime_environment

LONGEST_PAUSE_DAYS = 5


class Job(CommandLine):
    """A shell that imitates a CI job, with its own operator login.

    Its home directory has the example provisioning script from automate.md, and that script's input
    files.
    """

    def __init__(self, cluster):
        scripts = cluster.base / "bin"
        super().__init__(cluster.base / "job", cluster.env, scripts)
        install_command(scripts, self.env.pop("LD_PRELOAD", ""))
        self.cluster = cluster
        admin = open_admin_shell(cluster)
        admin.env["PATH"] = f"{SCRIPTS}:{admin.env['PATH']}"
        self.env["PATH"] = f"{scripts}:{self.env['PATH']}"
        add, enrol = read_page_commands("automate#give-the-job-an-operator")
        type_line(admin, add)
        shutil.move(admin.home / "shop-ci.token", self.home)
        type_line(self, enrol.replace("10.0.0.1:7444", cluster.managers[0].join))
        (script,) = re.findall(r"```bash\n(.*?)```", read_section(PAGES, "automate"), re.DOTALL)
        (self.home / "provision.sh").write_text(script)
        (self.home / "values").mkdir()
        self.write_inputs(b"first")

    def write_inputs(self, content):
        for name in ("values/shop-api-key", "shop.conf"):
            (self.home / name).write_bytes(content)

    def provision(self, code=0):
        """Run the provisioning script, expect exit code `code`, and return its standard error."""
        done = self.run_program("bash", "provision.sh")
        assert done.code == code, done
        return done.stderr

    def read_delivered(self, names=("shop-api-key", "shop.conf")):
        return {self.cluster.agents[0].read("shop", name) for name in names}

    def fetch_version(self):
        secret = json.loads(type_line(self, *read_page_commands("automate#json")))
        return max(version["number"] for version in secret["versions"])

    def read_expiry(self):
        return self.json("context", "show")["expires"]


def install_command(directory, preload):
    """Install a `strongroom` wrapper script that fakes the date with libfaketime.

    Loading libfaketime into the whole shell is unreliable: child processes sometimes fail because
    its shared semaphore has been removed.
    """
    directory.mkdir()
    command = directory / "strongroom"
    command.write_text(f'#!/bin/sh\nLD_PRELOAD="{preload}" exec "{SCRIPTS}/strongroom" "$@"\n')
    command.chmod(0o755)


def type_line(shell, line):
    done = shell.run_program("bash", "-o", "pipefail", "-c", line)
    assert done.code == 0, done
    return done.stdout


def test_rerun_of_provisioning_script_with_the_same_input_adds_no_secret_version():
    """If a rerun stored the same value as a new version, `secret rollback` would go back to that
    same value, and not to the value before it.
    """
    with running_cluster(agents=1) as cluster:
        job = Job(cluster)
        job.provision()
        generated = job.read_delivered(["shop-session-key"])
        job.write_inputs(b"second")
        job.provision()
        job.provision()
        assert job.read_delivered() == {b"second"}
        assert job.read_delivered(["shop-session-key"]) == generated != {None}
        assert job.fetch_version() == 2
        type_line(job, *read_page_commands("automate#check-the-cluster"))

        job.ok("secret", "rollback", "shop-api-key")
        job.ok("service", "rollback", "shop")
        assert job.read_delivered() == {b"first"}


def go_to_day(cluster, clock, day):
    """Set the cluster's fake clock to `day` days from now.

    The manager and the agent are restarted, because their running timers would not notice the
    change.
    """
    (manager,), (agent,) = cluster.managers, cluster.agents
    agent.stop()
    agent.lose_power()
    manager.stop()
    clock.write_text(f"+{day}d")
    manager.start()
    manager.unlock(cluster.unlock_key)
    agent.start()
    wait_until(lambda: agent.read("shop", "shop.conf"), f"the node has its files on day {day}")


@pytest.mark.long
def test_provisioning_script_keeps_working_for_90_days_by_renewing_its_certificate(tmp_path):
    """The manual's example script logs in with an operator certificate that would expire during
    that time. It must renew the certificate unattended, and report each renewal on standard error.
    Its file is outdated for all that time, and must not undo the rotation by hand.
    """
    clock = tmp_path / "clock"
    with running_cluster(agents=1, env=build_faketime_environment(clock)) as cluster:
        job, renewals = Job(cluster), 0
        job.provision()
        job.provision()
        generated, expires = job.read_delivered(["shop-session-key"]), job.read_expiry()
        job.ok("secret", "rotate", "shop-api-key", "--overlap=0s", stdin=b"by hand")
        for day in range(LONGEST_PAUSE_DAYS, 91, LONGEST_PAUSE_DAYS):
            go_to_day(cluster, clock, day)
            errors = job.provision()
            previous, expires = expires, job.read_expiry()
            is_renewed = expires != previous
            assert (previous in errors) == is_renewed, (day, errors)
            renewals += is_renewed
            assert job.fetch_version() == 2, day
            assert job.read_delivered() == {b"by hand", b"first"}
        assert renewals >= 3

        job.write_inputs(b"last")
        job.provision()
        assert job.read_delivered() == {b"last"}
        assert job.read_delivered(["shop-session-key"]) == generated
        type_line(job, *read_page_commands("automate#check-the-cluster"))


@pytest.mark.long
def test_ci_job_that_keeps_using_its_original_certificate_is_warned_before_expiry(tmp_path):
    clock = tmp_path / "clock"
    with running_cluster(agents=1, env=build_faketime_environment(clock)) as cluster:
        job = Job(cluster)
        job.provision()
        expires = job.read_expiry()
        copy = shutil.copytree(job.home / "strongroom", tmp_path / "copy")
        for day, code in ((25, 0), (29, 0), (31, 3)):
            go_to_day(cluster, clock, day)
            shutil.copytree(copy, job.home / "strongroom", dirs_exist_ok=True)
            assert expires in job.provision(code)

        as_root = "--admin-socket", str(cluster.managers[0].admin_socket)
        job.ok("operator", "add", "shop-ci", "--again", "--output", "new.token", *as_root)
        job.ok("operator", "enrol", "--again", "--token-file", "new.token")
        job.ok("secret", "import", "values", "--keep-names", "--label", "app=shop")
        job.provision()
        assert job.fetch_version() == 1
