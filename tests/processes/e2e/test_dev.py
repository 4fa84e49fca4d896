"""Test the installed `strongroom dev`: its shell, its scripts, and its cleanup after any exit."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.harness.clients.job_control import Job
from tests.harness.clusters.dev import (
    NO_NAMESPACES,
    STRONGROOM,
    TIMEOUT_S,
    WITHOUT_ROOT,
    Terminal,
    user,
)
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.other_systems import OLD_QEMU, without_noswap
from tests.harness.host.processes import list_children

__all__ = ["user"]  # fixtures

PROMPT = "(strongroom dev) $ "
CREATE = """
printf c4nary-value | strongroom secret create db -q >&2
strongroom service create web --secret db >&2
"""


def run_script(user, script, before=(), stdin=b"", flags=()):
    process = user.start(*before, STRONGROOM, "dev", *flags, "--", "bash", "-ec", script)
    stdout, stderr = process.communicate(stdin, timeout=TIMEOUT_S)
    return subprocess.CompletedProcess(script, process.returncode, stdout, stderr.decode())


def start_idle(user, prepare=""):
    """Start a `strongroom dev` cluster that runs the shell code `prepare` and then stays idle.

    Return the `dev` process and the cluster's temporary directory.
    """
    script = f'{prepare}\nsleep 600 & echo "$STRONGROOM_DEV"; exec cat'
    process = user.start(STRONGROOM, "dev", "-q", "--", "sh", "-ec", script)
    directory = process.stdout.readline().decode().strip()
    assert directory, process.stderr.read()
    return process, Path(directory)


@pytest.mark.threat("T-128")
def test_dev_shell_ignores_a_cluster_context_selected_in_bashrc(user):
    own = user.home / ".config/strongroom/contexts/production.json"
    own.parent.mkdir(parents=True)
    own.write_text("reading this would fail")
    (user.home / ".bashrc").write_text(
        "PS1='$ ' PATH=/usr/bin:/bin; unset HISTFILE\n"
        "export STRONGROOM_CONTEXT=production XDG_CONFIG_HOME=~/.config\n"
        "alias strongroom='strongroom --context production'\n"
    )
    before = sorted(user.home.rglob("*"))
    terminal = Terminal(user, *WITHOUT_ROOT, STRONGROOM, "dev")
    node = fetch_page(re.search(r"http://\S+", terminal.read_until(PROMPT))[0], "/nodes/dev-node")
    assert "/edit/evict?node=dev-node" in node
    terminal.type("echo sleeping; sleep 600\n")
    terminal.read_until("\nsleeping\n")
    wait_until(lambda: is_running(user, b"sleep\0"), "the shell runs `sleep`")
    terminal.type("\x03")
    terminal.read_until(PROMPT)

    terminal.type("strongroom node ls -q\n")
    assert terminal.read_until(PROMPT).endswith("\ndev-node\n")
    terminal.type("strongroom status\n")
    assert "\nNo problem. Ready: 1 of 1 manager" in terminal.read_until(PROMPT)
    terminal.type("exit\n")
    assert terminal.process.wait(TIMEOUT_S) == 0
    terminal.close()
    assert user.find_leftovers() == []
    assert sorted(user.home.rglob("*")) == before
    assert own.read_text() == "reading this would fail"


def test_example_in_dev_help_text_prints_the_secret(user):
    shown = subprocess.check_output([STRONGROOM, "--help"], text=True)
    start, *commands = re.findall(r"^  (strongroom.*)", shown.replace("\\\n", ""), re.MULTILINE)
    assert start == "strongroom dev"
    script = "\n".join([*commands, "echo; cat $STRONGROOM_DEV/secrets/web/db-password"])
    done = run_script(user, script)
    assert done.returncode == 0, done.stderr
    *_, printed, mounted = done.stdout.splitlines()
    assert printed == mounted


def fetch_page(address, path):
    """Log in to the web UI with its one-time URL, and return the HTML at `path`."""
    parts = urlsplit(address)
    headers = {"host": parts.netloc}
    for target in (parts.path, path):
        with closing(HTTPConnection("127.0.0.1", parts.port, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", target, headers=headers)
            response = connection.getresponse()
            headers["cookie"] = response.getheader("set-cookie", "").partition(";")[0]
            content = response.read().decode()
    return content


def is_running(user, command):
    lines = (Path(f"/proc/{pid}/cmdline").read_bytes() for pid in user.find_processes())
    return any(line.startswith(command) for line in lines)


def test_dev_cluster_delivers_secrets_and_runs_reload_commands_without_root(user):
    script = """
printf first | strongroom secret create db-password
strongroom service create web --secret db-password
cat "$STRONGROOM_DEV/secrets/web/db-password"; echo
strongroom-agent exec --service web -- cat /run/secrets/db-password; echo
strongroom-agent exec --service web -- strongroom-agent get -n db-password
printf second | strongroom secret rotate db-password
cat "$STRONGROOM_DEV/secrets/web/db-password"; echo
strongroom secret where db-password
strongroom service update web \
    --on-change-command '["/bin/cp", "/run/secrets/db-password", "'"$HOME"'/seen"]'
printf third | strongroom secret rotate db-password
until grep -qs third seen; do sleep 0.1; done
strongroom service rm web
while [ -e "$STRONGROOM_DEV/secrets/web" ]; do sleep 0.1; done
"""
    done = run_script(user, script, WITHOUT_ROOT)
    assert done.returncode == 0, done.stderr
    values = re.findall(r"^(?:first|second)$", done.stdout.decode(), re.MULTILINE)
    assert values == ["first", "first", "first", "second"]
    assert done.stderr.count("No isolation") == 1
    assert "export" not in done.stderr, "a script has no second terminal"


@pytest.mark.parametrize("account", [WITHOUT_ROOT, ()], ids=["ordinary", "caller"])
def test_restart_on_change_flag_restarts_the_application_after_each_rotation(user, account):
    script = """
printf first | strongroom secret create KEY >&2
strongroom service create web --secret KEY >&2
strongroom-agent exec --service web --secrets-as-env --restart-on-change -- \
    sh -c 'echo $KEY; [ $KEY = third ] || sleep 600' >seen &
until grep -qs first seen; do sleep 0.1; done
printf second | strongroom secret rotate KEY >&2
until grep -qs second seen; do sleep 0.1; done
printf third | strongroom secret rotate KEY >&2
wait $!
cat seen
"""
    done = run_script(user, script, account)
    assert done.returncode == 0, done.stderr
    assert done.stdout == b"first\nsecond\nthird\n", done.stderr
    assert "outstanding" not in done.stderr, "a rotation has waited for the whole patience"


def test_dev_cluster_runs_with_a_warning_if_it_cannot_adopt_orphaned_processes(user):
    script = f"""{CREATE}
strongroom-agent exec --service web --restart-on-change -- cat /run/secrets/db
"""
    done = run_script(user, script, (*OLD_QEMU, *WITHOUT_ROOT))
    assert done.returncode == 0, done.stderr
    assert done.stdout == b"c4nary-value", done.stderr
    assert done.stderr.count("may keep running") == 1
    assert user.find_leftovers() == []


@pytest.mark.needs_root
@pytest.mark.threat("T-128")
def test_dev_cluster_started_by_root_user_isolates_services_and_listens_on_loopback(user):
    (example,) = read_page_commands("dev#scripts-and-ci")
    assert example.startswith("strongroom dev -- ")
    script = f"""{CREATE}
cat
strongroom-agent exec --service web -- sh -c 'cat /run/secrets/db; id -u; ls "$0" 2>&1 || true' \
    "$STRONGROOM_DEV" >as-service
strongroom status --admin-socket | grep -q dev-manager
setsid strongroom-agent exec --service web -- sleep 600 >/dev/null 2>&1 &
for pid in $(grep -ls "STRONGROOM_DEV=$STRONGROOM_DEV" /proc/*/environ | cut -d/ -f3); do
    cat /proc/$pid/cmdline /proc/$pid/environ 2>/dev/null >>of-processes || true
    ss -Hltnp | grep "pid=$pid," >>listening || true
done
cp "$STRONGROOM_DEV/var/unlock-key" .
ls -A /run >in-run
exit 7
"""
    empty_run = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs run /run && exec "$@"', "sh")
    done = run_script(user, script, empty_run, stdin=bytes(range(256)))
    assert done.returncode == 7, done.stderr
    assert done.stdout == bytes(range(256)), done.stderr
    assert "No isolation" not in done.stderr
    assert "cannot enter the current directory" in done.stderr
    seen = (user.home / "as-service").read_text()
    assert re.fullmatch(r"c4nary-value\d{5}\n.*Permission denied\n", seen)
    hosts = [line.split()[3] for line in (user.home / "listening").read_text().splitlines()]
    assert len(hosts) >= 3
    assert {host.rpartition(":")[0] for host in hosts} <= {"127.0.0.1", "[::1]"}
    key = (user.home / "unlock-key").read_bytes().strip()
    assert key not in (user.home / "of-processes").read_bytes() + done.stderr.encode()
    assert set((user.home / "in-run").read_text().split()) <= {"mount"}
    assert user.find_leftovers() == []


@pytest.mark.needs_root
def test_dev_cluster_without_namespaces_delivers_secrets_but_warns_of_no_isolation(user):
    script = f"""{CREATE}
cat "$STRONGROOM_DEV/secrets/web/db"
strongroom-agent exec --service web -- strongroom-agent get db
strongroom-agent exec --service web -- sh -c 'test "$USER $LOGNAME" = "root root"'
curl -qfsS --unix-socket "$STRONGROOM_DEV/run/strongroom-agent/workload/web/workload.sock" \
    -o /dev/null -w '%{{num_connects}}' 'http://localhost/v1/sys/{{health,init}}' >connections
strongroom service update web --on-change-signal HUP --health-process --detach >&2
until strongroom service ps web | grep -q "process checks need isolated"; do sleep 0.5; done
printf new | strongroom secret rotate db --detach >&2
until strongroom service ps web | grep -q "signals need isolated"; do sleep 0.5; done
"""
    done = run_script(user, script, NO_NAMESPACES, flags=("--keep-alive", "web"))
    assert done.returncode == 0, done.stderr
    assert done.stdout == b"c4nary-value" * 2, done.stderr
    assert (user.home / "connections").read_text() == "10", "the second request made none"
    (line,) = (line for line in done.stderr.splitlines() if line.startswith("No isolation"))
    assert "has no /run/secrets" in line
    assert user.find_leftovers() == []


@pytest.mark.needs_root
@pytest.mark.parametrize("has_swap", [True, False])
def test_dev_as_root_isolates_services_even_if_their_files_can_be_swapped(user, has_swap):
    """The test imitates a kernel without the `noswap` mount option."""
    inside = 'id -u; cat /run/secrets/db; ls "$0" >/dev/null && echo " and the others"; true'
    script = (
        f"{CREATE}strongroom-agent exec --service web -- sh -c '{inside}' \"$STRONGROOM_DEV/var\""
    )
    done = run_script(user, script, without_noswap(user.home, has_swap=has_swap))
    assert re.fullmatch(rb"\d{5}\nc4nary-value", done.stdout), done.stderr
    assert "No isolation" not in done.stderr
    assert ("Swap is active" in done.stderr) == has_swap


@pytest.mark.needs_root
def test_dev_without_mount_permission_does_not_suggest_disabling_swap(user):
    done = run_script(user, "true", (*without_noswap(user.home, has_swap=True), *NO_NAMESPACES))
    assert done.returncode == 0, done.stderr
    assert "cannot mount" in done.stderr
    assert "swapoff" not in done.stderr


@pytest.mark.needs_root
@pytest.mark.threat("T-128")
def test_starting_dev_cleans_up_killed_dev_clusters_but_not_running_ones(user):
    running, its_directory = start_idle(user, CREATE)
    processes = set(user.find_processes())
    killed, abandoned = start_idle(user, CREATE)
    (supervisor,) = list_children(killed.pid)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in (killed.pid, supervisor):
            os.kill(pid, number)
    # Only the command's own background job has no parent left that could end it.
    wait_until(lambda: len(set(user.find_processes()) - processes) == 1, "its cluster has died")
    os.killpg(killed.pid, signal.SIGKILL)
    assert (abandoned / "secrets/web").is_mount()

    following, _ = start_idle(user)
    assert not abandoned.exists()
    assert (its_directory / "secrets/web/db").read_text() == "c4nary-value"
    following.terminate()
    assert following.wait(TIMEOUT_S) == 128 + signal.SIGTERM
    assert set(user.find_processes()) == processes
    os.killpg(running.pid, signal.SIGKILL)
    wait_until(lambda: not user.find_leftovers(), "the supervisor has cleaned up")


def test_dev_cluster_leaves_nothing_behind_when_its_supervisor_process_is_killed(user):
    process, _ = start_idle(user)
    os.kill(*list_children(process.pid), signal.SIGKILL)
    assert process.wait(TIMEOUT_S) == 128 + signal.SIGKILL
    assert user.find_leftovers() == []


def test_dev_cleans_up_when_its_terminal_closes(user):
    terminal = Terminal(user, STRONGROOM, "dev", env=user.environment | {"SHELL": "/bin/sh"})
    terminal.read_until("(strongroom dev) ")
    terminal.type("sleep 600 & echo started$?\n")
    terminal.read_until("started0")
    terminal.close()
    terminal.process.wait(TIMEOUT_S)
    assert user.find_leftovers() == []


@pytest.mark.skipif(shutil.which("zsh") is None, reason="no zsh")
def test_parent_shell_regains_the_terminal_after_dev_is_killed(user):
    (user.home / ".zshrc").write_text("zshexit() { sleep 1 }")  # it ends after the caller resumes
    terminal = Terminal(user, "bash", "--norc", env=user.environment | {"PS1": "outer> "})
    terminal.type(f"SHELL=zsh {STRONGROOM} dev\n")
    terminal.read_until("(strongroom dev) ")
    os.kill(*list_children(terminal.process.pid), signal.SIGKILL)
    wait_until(lambda: user.find_leftovers() == [terminal.process.pid], "only the caller is left")
    terminal.type("echo status $?\n")
    terminal.read_until("status 137")
    terminal.close()


@pytest.mark.parametrize("through_exec", [False, True])
def test_command_under_dev_receives_signals_and_obeys_job_control(user, through_exec):
    before = ["env", "--ignore-signal=QUIT", *WITHOUT_ROOT, STRONGROOM, "dev", "-q", "--"]
    if through_exec:
        script = f'{CREATE}exec strongroom-agent exec --service web --secrets-as-env -- "$@"'
        (user.home / "script").write_text(script)
        before += ["sh", str(user.home / "script")]
    job = Job(user, before)
    job.check_signals(leaving_out=(signal.SIGTERM, signal.SIGHUP))
    job.check_job_control()
    job.check_interrupt()


@pytest.mark.needs_root
@pytest.mark.parametrize("is_isolated", [False, True])
def test_agent_exec_runs_the_first_accessible_executable_on_the_search_path(user, is_isolated):
    with reachable_directory() as base:
        script = f"""{CREATE}
cd {base}; mkdir -m 755 open; mkdir -m 700 closed
for place in open closed; do
    printf '#!/bin/sh\\necho %s\\n' $place >$place/uname; chmod 755 $place/uname
    PATH=$PWD/$place:$PATH
    strongroom-agent exec --service web -- uname
done
strongroom-agent exec --service web --env PATH=/bin -- uname
strongroom-agent exec --service web -- no-such-program
"""
        done = run_script(user, script, () if is_isolated else WITHOUT_ROOT)
    second = "open" if is_isolated else "closed"
    assert done.returncode == 127
    assert done.stdout.decode().split() == ["open", second, "Linux"]
    assert (f"skipping {base}/closed/uname" in done.stderr) == is_isolated


def test_ctrl_c_ends_a_shell_loop_that_runs_dev(user):
    Job(user, [STRONGROOM, "dev", "-q", "--"], "for round in 1 2; do {}; done").check_interrupt()


def test_dev_cleans_up_after_ctrl_c_during_startup(user):
    terminal = Terminal(user, STRONGROOM, "dev", "--", "touch", "ran")
    wait_until(lambda: list(user.runtime.glob("*/log/page.log")), "the processes are started")
    terminal.type("\x03")
    assert terminal.process.wait(TIMEOUT_S) == 128 + signal.SIGINT
    terminal.close()
    assert user.find_leftovers() == []
    assert not (user.home / "ran").exists()


def test_dev_reports_a_manager_that_exits_during_startup(user):
    process = user.start(STRONGROOM, "dev", "--", "touch", "ran")
    wait_until(lambda: list(user.runtime.glob("*/log/agent.log")), "the manager is started")
    (supervisor,) = list_children(process.pid)
    os.kill(list_children(supervisor)[0], signal.SIGKILL)
    _, stderr = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 5
    assert b"the manager of the dev cluster has ended" in stderr
    assert user.find_leftovers() == []
    assert not (user.home / "ran").exists()
