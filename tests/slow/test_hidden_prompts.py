"""Secrets typed or pasted at a hidden prompt arrive intact and do not leak.

The tests run bash on a pseudo-terminal, and check the manager's requests, the screen and the
shell's history.
"""

import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.host.hidden_prompt import LINE_PAUSE_S, PASTE_PAUSE_S
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import MalformedJoinToken
from strongroom.cluster.seal.unlock import UnlockKey
from tests.harness.clusters.running import TIMEOUT_S
from tests.unit.cli.fixtures import admin, authority, context, files, home, manager

__all__ = ["admin", "authority", "context", "files", "home", "manager"]

START, END = "\x1b[200~", "\x1b[201~"
CREATE = "strongroom secret create db"
HEADER, BODY = "-----BEGIN EXAMPLE-----\r", f"{'canary' * 10}\r" * 100
BASH = """
import fcntl, os, signal, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
for number in signal.SIGINT, signal.SIGTSTP:
    signal.signal(number, signal.SIG_DFL)
os.execvp("bash", ["bash", "--norc"])
"""
WITH_GETPASS = """
import getpass, sys
from strongroom.cluster.cli.main import main
from strongroom.cluster.host import hidden_prompt as module
module.read_lines = lambda texts, *_, **__: [module.SecretBytes(getpass.getpass(*texts).encode())]
sys.exit(main(sys.argv[1:]))
"""
WITH_PENDING_SIGNAL = """
import _thread, signal, time
from strongroom.cluster.host.hidden_prompt import read_lines
def signal_without_interrupting():
    while True:
        time.sleep(0.5)
        _thread.interrupt_main(signal.SIGCONT)
_thread.start_new_thread(signal_without_interrupting, ())
read_lines(["Value: "], "")
"""


class Shell:
    def __init__(self, directory: Path) -> None:
        self.terminal, inside = pty.openpty()
        os.set_blocking(self.terminal, False)
        self.screen, self._seen, self._history = "", 0, directory / "history"
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}", "PS1": "code $?> ",
            "HISTFILE": str(self._history), "TERM": "xterm", "LC_ALL": "C.UTF-8",
        }  # fmt: skip
        self.process = subprocess.Popen(
            [sys.executable, "-ISc", BASH], stdin=inside, stdout=inside, stderr=inside,
            start_new_session=True, cwd=directory, env=os.environ | variables,
        )  # fmt: skip
        os.close(inside)

    def send(self, *parts: str | float) -> None:
        """Process the arguments in order: type a string into the terminal, or sleep for a number of
        seconds.
        """
        for part in parts:
            if not isinstance(part, str):
                time.sleep(part)
                continue
            unsent = part.encode()
            while unsent:
                assert select.select([], [self.terminal], [], TIMEOUT_S)[1], self.screen
                unsent = unsent[os.write(self.terminal, unsent) :]

    def expect(self, text: str) -> str:
        """Wait until `text` appears on the screen, and return the new output before it."""
        while (at := self.screen.find(text, self._seen)) < 0:
            assert select.select([self.terminal], [], [], TIMEOUT_S)[0], self.screen
            self.screen += os.read(self.terminal, 65536).decode(errors="replace")
        before, self._seen = self.screen[self._seen : at], at + len(text)
        return before

    def run(self, command: str, prompt: str = "", *parts: str | float) -> int:
        self.send(f"{command}\r")
        self.expect(prompt)
        self.send(*parts)
        return self.read_exit_code()

    def read_exit_code(self) -> int:
        return int(self.expect("> ").rpartition("code ")[2])

    def read_history(self) -> str:
        self.send("\rhistory -w; echo saved $?\r")
        self.expect("saved 0")
        self.read_exit_code()
        return self._history.read_text()

    def has_leaked(self) -> bool:
        return "canary" in self.read_history() + self.screen


@pytest.fixture
def shell(tmp_path, manager, context):
    manager.on("POST /v1/secrets", (201, {"name": "db", "version": 1}))
    started = Shell(tmp_path)
    with started.process:
        try:
            started.read_exit_code()
            yield started
        finally:
            os.close(started.terminal)
            started.process.send_signal(signal.SIGKILL)


LINES = {
    "long, CRLF": (["canary" * 2000 + "\r\n"], "canary" * 2000),
    "edited": (["no\x15 canary no\x17äö\x7f\x16\x15 \r"], " canary ä\x15 "),
    "Ctrl-D twice": (["can\x04ary\x04\x04"], "canary"),
    "marked": ([f"{START}can\x15ary\r{END}"], "can\x15ary"),
    "marks in pieces": (["\x1b[2", 0.1, "00~canary\x1b", 0.1, "[201~x\x7f\r"], "canary"),
}
PASTES = {
    "key in chunks": [HEADER, 2 * LINE_PAUSE_S, BODY, 2 * LINE_PAUSE_S, "canary"],
    "no final newline": ["canary\r\ncanary"],
    "marked, stalling": [f"{START}canary\r", PASTE_PAUSE_S + LINE_PAUSE_S, BODY + END],
    "empty first line": [f"{START}\rcanary{END}"],
}


@pytest.mark.parametrize("name", LINES)
def test_line_entered_at_the_prompt_is_stored_intact_without_echo(shell, manager, name):
    parts, value = LINES[name]
    assert shell.run(CREATE, "\x1b[?2004hValue: ", *parts) == 0
    assert manager.get_only_request().body.decode() == value
    assert not shell.has_leaked()
    assert shell.run("stty | grep -E 'echo|icanon|noflsh|ixon'") == 1


@pytest.mark.threat("T-208")
@pytest.mark.parametrize("name", PASTES)
def test_multiline_paste_is_refused_and_does_not_reach_the_shell(shell, manager, name):
    assert shell.run(CREATE, "Value: ", *PASTES[name]) == 1
    assert not manager.requests
    assert not shell.has_leaked()


@pytest.mark.control("T-208", without="cluster/host/hidden_prompt.py::read_lines")
def test_pasted_secret_stays_out_of_the_shell_history(shell, tmp_path):
    (tmp_path / "unguarded.py").write_text(WITH_GETPASS)
    paste = f"{START}{HEADER}", f"canary\r{END}"
    shell.run(CREATE, "Value: ", paste[0], 2 * LINE_PAUSE_S, paste[1])
    assert "canary" not in shell.read_history()
    shell.run("python unguarded.py secret create db", "Value: ", paste[0])
    shell.send(paste[1])
    assert "canary" in shell.read_history()


def test_command_suggested_after_a_multiline_paste_reads_all_lines_from_a_file(
    shell, manager, admin, tmp_path
):
    (tmp_path / "FILE").write_text("canary\ncanary\n")
    paste = f"{START}canary\rcanary\r{END}"
    assert shell.run(CREATE, "Value: ", paste) == 1
    (advised,) = re.findall(r"(?m)^ +(strongroom .*)\r$", shell.screen)
    assert shell.run(advised) == 0
    assert manager.get_only_request().body == b"canary\ncanary\n"
    admin.on("POST /admin/unlock", (200, b'{"done": true}\n'))
    unlock = "strongroom unlock --admin-socket admin.sock"
    assert shell.run(unlock, "Unlock key: ", paste) == 1
    flags = re.findall(r"command\s+with\s+(.*)\r", shell.screen)[-1]
    assert shell.run(f"{unlock} {flags}") == 0
    assert admin.get_only_request().json == {"unlock_key": "canarycanary"}
    assert not shell.has_leaked()


def test_ctrl_c_and_ctrl_d_store_nothing(shell, manager):
    assert shell.run(CREATE, "Value: ", f"{START}canary\x03{BODY}{END}") == 130
    assert shell.run(CREATE, "Value: ", "\x04") == 1
    assert "the value is empty" in shell.screen
    assert not manager.requests
    assert not shell.has_leaked()


def test_input_is_hidden_again_after_ctrl_z(shell, manager):
    assert shell.run(CREATE, "Value: ", "\x1a") == 128 + signal.SIGTSTP
    assert shell.run("fg", f"{CREATE}\r\n\x1b[?2004h", "canary\r") == 0
    assert manager.get_only_request().body == b"canary"
    assert not shell.has_leaked()


def test_hidden_prompt_still_works_if_a_signal_arrives_just_before_it_waits_for_input(
    shell, tmp_path
):
    (tmp_path / "pending.py").write_text(WITH_PENDING_SIGNAL)
    assert shell.run("python pending.py", "Value: \x1b[?2004h", "canary\r") == 0


def test_end_of_a_paste_that_began_before_the_prompt_is_not_stored(shell, manager):
    shell.send(f"{CREATE}\r{START}begin")
    shell.expect("\x1b[?2004h")
    shell.send(f"end\r{END}")
    shell.expect("Value: ")
    assert shell.run("arrow\x1b[D") == 0
    assert manager.get_only_request().body == b"arrow\x1b[D"
    assert "special key" in shell.screen


@pytest.mark.parametrize("awaited", ["Unlock key: ", ""])
def test_scripted_input_works_for_two_hidden_prompts_in_a_row(shell, admin, awaited):
    admin.on("POST /admin/join", (200, b'{"done": true}\n'))
    shell.send("strongroom join --manager 127.0.0.1 --admin-socket admin.sock\r")
    shell.expect("Join token: ")
    assert shell.run("canary-1", awaited, 0.05, "canary-2\n") == 0
    sent = admin.get_only_request().json
    assert sent["token"] == "canary-1"
    assert sent["unlock_key"] == "canary-2"
    assert not shell.has_leaked()


KEY = UnlockKey.generate(Entropy()).text().reveal().decode()
TOKEN = JoinToken.new("00" * 32, Entropy()).format()
UNLOCK = "strongroom unlock --admin-socket admin.sock"
WHOLE = {
    "unlock key": KEY,
    "retyped": f" '{KEY[:9]}{KEY[9:].replace('-', ' ').lower()}'",
    "recovery key": RecoveryKey.generate(Entropy()).text().reveal().decode(),
    "token": TOKEN,
}


@pytest.mark.parametrize("name", WHOLE)
def test_hidden_prompt_accepts_a_complete_key_or_token_even_if_more_lines_follow(
    shell, admin, name
):
    admin.on("POST /admin/unlock", (200, b'{"done": true}\n'))
    assert shell.run(UNLOCK, "Unlock key: ", f"{WHOLE[name]}\ntrue\n") == 0
    assert admin.get_only_request().json == {"unlock_key": WHOLE[name].replace(" ", "").strip("'")}


def test_text_pasted_after_a_complete_key_does_not_reach_the_shell(shell, admin):
    admin.on("POST /admin/unlock", (200, b'{"done": true}\n'))
    paste = f"{START}{KEY}\r", 2 * LINE_PAUSE_S, f"canary\r{END}"
    assert shell.run(UNLOCK, "Unlock key: ", *paste) == 0
    assert not shell.has_leaked()


def test_pasted_unlock_key_or_secret_value_is_refused_if_it_spans_two_lines(shell, manager, admin):
    assert shell.run(UNLOCK, "Unlock key: ", f"{START}{KEY[:-1]}\r{KEY[-1]}\r{END}") == 1
    assert shell.run(CREATE, "Value: ", f"{START}{KEY}\rcanary\r{END}") == 1
    assert manager.requests == admin.requests == []


def test_format_json_prints_only_json_after_the_prompt(shell):
    shell.send(f"{CREATE} --format json; echo ended\r")
    shell.expect("Value: ")
    shell.send("canary\r")
    assert json.loads(shell.expect("ended"))["name"] == "db"


@pytest.fixture
def join(manager):
    return f"strongroom-agent join --manager {manager.endpoint} --name n1 --data-dir node"


@pytest.mark.parametrize("wrap", ["", "\r"], ids=["one line", "wrapped"])
def test_agent_reads_a_complete_token_from_its_prompt_without_echo(shell, join, wrap):
    shell.run(join, "join token: ", f"{TOKEN[:80]}{wrap}{TOKEN[80:]}\r")
    assert TOKEN[80:] not in shell.read_history() + shell.screen
    assert MalformedJoinToken().message not in shell.screen
    assert shell.run("stty | grep echo") == 1


def test_agent_accepts_a_token_typed_before_its_prompt_appears(shell, join):
    shell.run(f"{join}\n{TOKEN}\n", "join token: ", "\n")
    assert "strongroom-agent: " in shell.screen
    assert MalformedJoinToken().message not in shell.screen
