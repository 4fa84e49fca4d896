"""Every entry point exits cleanly after a signal, or when its output cannot be written."""

import os
import shlex
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from strongroom.agent.cli import zipapp
from tests.harness.clusters.running import TIMEOUT_S
from tests.unit.cli.fixtures import authority, context, files, home, manager

__all__ = ["authority", "context", "files", "home", "manager"]

LAB = f"python {shlex.quote(str(Path(__file__).parents[2] / 'lab/lab.py'))}"
WITH_SIGINT = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.SIG_DFL)
os.execvp("bash", ["bash", "-c", sys.argv[1]])
"""


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    target = tmp_path_factory.mktemp("zipapp") / "agent.pyz"
    zipapp.build(target)
    return target


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, archive, context):
    (tmp_path / "out").mkdir()
    (tmp_path / "agent.pyz").symlink_to(archive)
    (tmp_path / "value").write_text("new")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.defpath}")
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)


@contextmanager
def start_script(script, stdout=subprocess.PIPE):
    command = [sys.executable, "-ISc", WITH_SIGINT, script]
    with subprocess.Popen(
        command, stdout=stdout, stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def wait_for_exit(process):
    out, err = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, out, err


@pytest.fixture
def interrupt(manager):
    """Yield a function that interrupts a waiting command.

    The function starts a script, and waits until it is blocked on a request to a fake manager or
    agent. It then sends the given signal, and returns how the script ended.
    """
    waits, has_ended = threading.Event(), threading.Event()

    def hold(_request):
        waits.set()
        has_ended.wait(TIMEOUT_S)
        return 500, None

    def serve_as_agent():
        with suppress(OSError), agent.accept()[0] as connection:
            hold(connection.recv(100))

    def run(script, number):
        with start_script(script) as process:
            assert waits.wait(TIMEOUT_S), wait_for_exit(process)
            os.killpg(process.pid, number)
            return wait_for_exit(process)

    manager.on("POST /v1/secrets/db/versions", (201, {"name": "db", "version": 2, "rollout": "r"}))
    manager.on("GET /v1/recovery-keys", (200, {"recovery_keys": []}))
    no_keys = {"unlock_keys": [], "waiting": [], "self_unlocking": []}
    manager.on("GET /v1/unlock-keys", (200, no_keys))
    for request in (
        "GET /v1/nodes",
        "GET /v1/rollouts/r",
        "POST /v1/tokens",
        "GET /v1/backup",
        "POST /v1/recovery-keys",
        "PUT /v1/unlock-keys/second",
    ):
        manager.on(request, hold)
    with socket.create_server("agent.sock", family=socket.AF_UNIX) as agent:
        threading.Thread(target=serve_as_agent, daemon=True).start()
        yield run
        has_ended.set()
        agent.shutdown(socket.SHUT_RDWR)


WAITING = [
    "strongroom secret rotate db value",
    "python -m strongroom node ls",
    "strongroom-agent get db --socket agent.sock",
    "python -m strongroom.agent.cli.main ls --socket agent.sock",
    "python -IS agent.pyz get db --socket agent.sock",
]


@pytest.mark.parametrize("command", WAITING)
def test_ctrl_c_also_stops_the_shell_script_that_called_the_command(interrupt, command):
    code, out, err = interrupt(f"{command}; echo continued", signal.SIGINT)
    assert code == -signal.SIGINT
    assert out == ""
    assert err.count("\n") <= 1


@pytest.mark.parametrize("command", WAITING)
def test_sigint_gives_exit_code_130_when_the_parent_is_not_a_shell(interrupt, command):
    assert interrupt(f"exec {command}", signal.SIGINT)[0] == 130


def test_ctrl_c_during_startup_imports_prints_nothing():
    Path("resource.py").write_text("import signal; signal.raise_signal(signal.SIGINT)")
    with start_script("PYTHONPATH=. strongroom version; exit") as process:
        assert wait_for_exit(process) == (130, "", "")


@pytest.mark.parametrize("words", ["token create --role worker --output", "backup create"])
def test_sigterm_leaves_no_partial_output_file(interrupt, words):
    ended = interrupt(f"exec strongroom {words} out/file", signal.SIGTERM)
    assert ended == (-signal.SIGTERM, "", "")
    assert list(Path("out").iterdir()) == []


SIGNALLED_DURING = """
import os, signal, sys
from strongroom.cluster.cli.main import main
os.{call} = lambda *_: signal.raise_signal(signal.SIGTERM)
sys.exit(main())
"""


def test_sigterm_in_an_atomic_write_leaves_no_temporary_file(manager):
    manager.on("GET /v1/authorities/control/anchors", (200, {"anchors": []}))
    Path("signalled.py").write_text(SIGNALLED_DURING.format(call="fsync"))
    with start_script("exec python signalled.py context export --docker out") as process:
        assert wait_for_exit(process)[0] == -signal.SIGTERM
    assert list(Path("out").iterdir()) == []


def test_sigterm_during_an_export_of_ctf_flags_leaves_no_partial_file():
    Path("signalled.py").write_text(SIGNALLED_DURING.format(call="fchmod"))
    script = """strongroom lab class add student --file class.key
        exec python signalled.py lab class ctfd --file class.key out/flags"""
    with start_script(script) as process:
        assert wait_for_exit(process)[0] == -signal.SIGTERM
    assert list(Path("out").iterdir()) == []


BLOCKED_CLEANUP = """
import signal
from strongroom.cluster.host import entry_point
def command():
    try:
        signal.raise_signal(signal.SIGTERM)
    finally:
        signal.raise_signal(signal.SIGTERM)
        print("cleaned", flush=True)
        signal.pause()
entry_point._CLEANUP_S = 2
entry_point.run(command, print, owns_process=True)
"""


def test_process_sent_sigterm_twice_still_cleans_up_and_exits():
    with start_script(f"exec python -c {shlex.quote(BLOCKED_CLEANUP)}") as process:
        assert wait_for_exit(process) == (-signal.SIGTERM, "cleaned\n", "")


PRINTING = [
    "strongroom context ls",
    "strongroom --version",
    "PYTHONUNBUFFERED=1 strongroom --help",
    "python -IuS agent.pyz --help",
    f"PYTHONUNBUFFERED=1 {LAB} --list",
]


@pytest.mark.parametrize("command", PRINTING)
def test_stdout_on_a_full_disk_gives_one_error_line_and_exit_code_1(command):
    with start_script(f"{command} >/dev/full") as process:
        code, _, err = wait_for_exit(process)
    assert code == 1
    assert err.count("\n") == 1
    assert "standard output" in err


@pytest.mark.parametrize("command", PRINTING)
def test_closed_stdout_pipe_gives_exit_code_1_without_a_message(command):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe, start_script(command, pipe) as process:
        assert wait_for_exit(process) == (1, None, "")


@pytest.mark.parametrize(
    ("words", "code"), [("nonsense", 2), ("node ls", 3), ("context ls >/dev/full", 1)]
)
def test_stderr_on_a_full_disk_does_not_change_the_exit_code(manager, words, code):
    manager.on("GET /v1/nodes", (403, {"code": "permission_denied", "message": "no"}))
    with start_script(f"strongroom {words} 2>/dev/full") as process:
        assert wait_for_exit(process)[0] == code


@pytest.mark.parametrize("words", ["backup key create", "key unlock add second"])
def test_interrupted_key_creation_warns_that_the_saved_key_may_be_invalid(interrupt, words):
    _, _, err = interrupt(f"exec strongroom {words} --output out/key", signal.SIGTERM)
    assert "destroy the new key if the cluster does not list" in err
    assert Path("out/key").read_text().startswith("SR")


def test_recovery_key_for_dev_null_is_refused(manager):
    manager.on("POST /v1/recovery-keys", (201, {"id": "k"}))
    with start_script("strongroom backup key create --output - >/dev/null") as process:
        assert "nobody would have the recovery key" in wait_for_exit(process)[2]
    assert manager.requests == []


def test_token_written_to_dev_null_prints_a_warning(manager):
    manager.on("POST /v1/tokens", (201, {"id": "t", "token": "SRTKN-1"}))
    with start_script("strongroom token create --role worker >/dev/null") as process:
        assert "nobody has it" in wait_for_exit(process)[2]


def test_secret_create_still_starts_its_rotation_hook_when_stdout_is_on_a_full_disk(manager):
    manager.on("POST /v1/secrets/db/preview", (200, {}))
    manager.on("POST /v1/secrets/db/generated", (201, {"name": "db", "version": 1}))
    manager.on("PUT /v1/secrets/db/schedule", (200, {"name": "db"}))
    manager.on("POST /v1/secrets/db/rotation", (202, {"name": "db"}))
    create = "strongroom secret create db --generate password --hook party --detach"
    with start_script(f"{create} >/dev/full") as process:
        assert wait_for_exit(process)[0] == 1
    assert manager.requests[-1].path == "/v1/secrets/db/rotation"
