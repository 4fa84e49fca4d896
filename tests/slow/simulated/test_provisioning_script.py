"""Runs the script of docs/how-to/automate.md through a month, and checks what the program gets.

A real bash runs the script unchanged. Its `strongroom` is a shell function that hands the arguments
to this process, where the simulated cluster runs.
"""

import re
import shlex
import subprocess
import time

import pytest

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.programs import RestartedProgram

BRIDGE = """
exec 3>&1
strongroom() {
    echo "strongroom ${*@Q}" >&3
    read -r code
    cat output
    return "$code"
}
source provision.sh
"""


class Shop:
    """The job and the service of the manual. The program crashes with any key that says "bad"."""

    def __init__(self, cluster):
        self.cluster, (self.agent,) = cluster, cluster.agents
        self.admin = open_admin_shell(cluster, InProcessCommandLine)
        self.job = InProcessCommandLine(cluster.base / "job")
        add, enrol = read_page_commands("automate#give-the-job-an-operator")
        self.admin.ok(*shlex.split(add)[1:])
        (self.admin.home / "shop-ci.token").rename(self.job.home / "shop-ci.token")
        self.job.ok(*shlex.split(enrol.replace("10.0.0.1:7444", cluster.managers[0].join))[1:])
        (script,) = re.findall(r"```bash\n(.*?)```", read_section(PAGES, "automate"), re.DOTALL)
        (self.job.home / "provision.sh").write_text(script)
        (self.job.home / "shop.conf").write_text("port = 80\n")
        (self.job.home / "values").mkdir()
        self.edit("first")
        assert self._run_script() == 0, self.log
        self._start_program()

    def _start_program(self):
        service_id = self.job.json("service", "inspect", "shop")["id"]
        file = self.agent.mount("shop") / "shop-api-key"
        self.program = RestartedProgram(self.agent.base / "run", service_id, file, lambda _: True)
        self.program.drain_s = self.program.crash_after_s = 0.5
        self.program.crashes_with = lambda key: "bad" in key
        self._running = self.cluster.members.loop.create_task(self.program.run())
        wait_until(lambda: self.program.password, "the program runs")

    def _run_script(self):
        self.log = ""
        with subprocess.Popen(
            ("bash", "-c", BRIDGE),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=self.job.home, text=True,
        ) as bash:  # fmt: skip
            for line in bash.stdout:
                if line.startswith("strongroom "):
                    done = self.job.run(*shlex.split(line)[1:])
                    self.log += line + done.stdout + done.stderr
                    # Only the lists of names are read by the script.
                    (self.job.home / "output").write_text(done.stdout * ("--quiet" in line))
                    print(done.code, file=bash.stdin, flush=True)
        return bash.returncode

    def edit(self, key):
        """Write the key as `echo` or an editor would."""
        (self.job.home / "values/shop-api-key").write_text(f"{key}\n")

    def by_hand(self, line, stdin=b""):
        self.admin.ok(*shlex.split(line), stdin=stdin)

    def provision(self, code, key):
        """Run the script twice. Each run must exit with `code`, and leave the node with `key`."""
        stored = []
        for _ in range(2):
            assert self._run_script() == code, self.log
            time.sleep(15)
            assert self.agent.read("shop", "shop-api-key") == key.encode(), self.log
            assert "bad" in key or self.program.password == key, self.log
            stored.append(len(self.job.json("secret", "versions", "shop-api-key")))
        assert stored[0] == stored[1], "the second run has stored a version"

    def make_renewal_due(self):
        """OpenSSL reads the real date, so the simulated one cannot be moved by weeks."""
        files = ContextFiles(read_settings(self.job.env))
        files.save(files.load("default")._replace(renew_at=0))


@pytest.fixture
def shop():
    with simulated_cluster(agents=1) as cluster:
        yield Shop(cluster)


def test_script_delivers_each_edit_and_undoes_no_change_by_hand_for_a_month(shop):
    session_key = shop.agent.read("shop", "shop-session-key")
    expires = shop.job.json("context", "show")["expires"]
    shop.provision(0, "first")

    shop.edit("second")
    shop.provision(0, "second")

    shop.edit("bad")
    shop.provision(6, "bad")
    shop.by_hand("secret rollback shop-api-key")
    shop.provision(0, "second")
    shop.edit("corrected")
    shop.provision(0, "corrected")

    shop.by_hand("secret rotate shop-api-key --overlap 0s", b"replacement")
    shop.provision(0, "replacement")
    assert "shop-api-key not replaced" in shop.log
    assert shop.job.json("context", "show")["expires"] == expires

    shop.make_renewal_due()
    shop.provision(0, "replacement")
    assert shop.job.json("context", "show")["expires"] != expires

    shop.edit("replacement")
    shop.provision(0, "replacement")
    shop.edit("second")  # as after `git revert`; every earlier key counts as leaked
    shop.provision(1, "replacement")
    shop.edit("last")
    shop.provision(0, "last")
    assert shop.agent.read("shop", "shop-session-key") == session_key
    shop.job.ok("status", "--check")


def test_script_fails_until_the_key_that_its_rollout_rolled_back_is_corrected(shop):
    shop.by_hand("service update shop --update-failure-action rollback --update-monitor 5s")
    shop.edit("bad")
    shop.provision(6, "first")
    shop.edit("corrected")
    shop.provision(0, "corrected")


def test_script_passes_when_the_file_returns_to_the_key_that_was_rolled_back_to(shop):
    shop.by_hand("service update shop --update-failure-action rollback --update-monitor 5s")
    shop.edit("bad")
    shop.provision(6, "first")
    shop.edit("first")
    shop.provision(0, "first")


def test_script_gets_past_a_stale_file_to_deliver_a_new_configuration(shop):
    shop.by_hand("secret rotate shop-api-key", b"routine")
    (shop.job.home / "shop.conf").write_text("port = 81\n")
    shop.provision(0, "routine")
    assert shop.agent.read("shop", "shop.conf") == b"port = 81\n"


def test_script_keeps_a_label_with_which_an_admin_shared_the_service(shop):
    shop.by_hand("team create support --grant support=yes:view")
    shop.by_hand("service update shop --label-add support=yes")
    shop.edit("second")
    shop.provision(0, "second")
    labels = shop.job.json("service", "inspect", "shop")["spec"]["labels"]
    assert labels == {"app": "shop", "support": "yes"}
