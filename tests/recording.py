"""Records the README's animation on a cluster of three managers: `make recording`.

Commands are typed into two real shells on pseudo-terminals. The animation replays their output with
its real timing. It is saved only if the demo worked.
"""

import os
import pty
import re
import select
import signal
import subprocess
import termios
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby, pairwise
from pathlib import Path
from typing import Final

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import SCRIPTS, RunningCluster, running_cluster
from tests.harness.documentation.animation import COLUMNS, Transcript, draw_animation

ROOT: Final = Path(__file__).parents[1]
PICTURE: Final = ROOT / "docs" / "images" / "recording.svg"
TITLE: Final = "A rotation reaches a running program, before and after the leader is killed"
PASSWORDS: Final = ("hunter2", "correct-horse", "battery-staple")
MAX_DURATION_S: Final = 30
MAX_LOGIN_GAP_S: Final = 4
"""The README's program sleeps for 3 s between its logins."""
KEYS_AT_ONCE, KEY_PAUSE_S = 2, 0.05
READING_S, LAST_SCREEN_S = 1.8, 5.0
PROMPT: Final = "$ "


class Recorder:
    """Types commands into shells, and records the output of their terminals."""

    def __init__(self) -> None:
        self.transcripts: dict[int, Transcript] = {}
        self._started: float | None = None

    @property
    def elapsed_s(self) -> float:
        """The seconds since the first keystroke."""
        return 0.0 if self._started is None else time.monotonic() - self._started

    @contextmanager
    def open_shell(self, heading: str, directory: Path, env: Mapping[str, str]) -> Iterator[int]:
        """Yield the terminal of a new shell that shows its prompt."""
        terminal, inside = pty.openpty()
        termios.tcsetwinsize(inside, (24, COLUMNS))
        # The prompt turns bold on for the command, and PS0 turns it off for the output.
        env = {**env, "TERM": "xterm", "PS1": r"\e[32m$ \e[0;1m", "PS0": r"\e[0m", "HISTFILE": ""}
        words = ["setsid", "--ctty", "bash", "--norc", "--noediting"]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), inside)
        with subprocess.Popen(words, cwd=directory, env=env, **streams):
            os.close(inside)
            try:
                self.transcripts[terminal] = transcript = Transcript(heading)
                self.watch_until(lambda: transcript.rows == [PROMPT], "the first prompt")
                yield terminal
            finally:
                os.close(terminal)  # hangs up, which ends the shell and its program

    def watch(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while (left_s := until - time.monotonic()) > 0:
            for terminal in select.select(list(self.transcripts), [], [], left_s)[0]:
                text = os.read(terminal, 65_536).decode()
                self.transcripts[terminal].received.append((self.elapsed_s, text))

    def watch_until(self, holds: Callable[[], object], what: str) -> None:
        until = time.monotonic() + MAX_DURATION_S
        while not holds():
            screens = [transcript.rows for transcript in self.transcripts.values()]
            assert time.monotonic() < until, f"not seen: {what}; the screens: {screens}"
            self.watch(0.1)

    def type(self, terminal: int, command: str) -> None:
        self._started = self._started or time.monotonic()
        for start in range(0, len(command), KEYS_AT_ONCE):
            os.write(terminal, command[start : start + KEYS_AT_ONCE].encode())
            self.watch(KEY_PAUSE_S)
        self.watch(0.2)
        os.write(terminal, b"\n")

    def run(self, terminal: int, command: str) -> str:
        """Type a command, and return its output."""
        transcript = self.transcripts[terminal]
        first = len(transcript.rows)
        self.type(terminal, command)
        self.watch_until(lambda: transcript.rows[first:][-1:] == [PROMPT], f"the end of {command}")
        return "\n".join(transcript.rows[first:-1])


def prepare_demo(cluster: RunningCluster) -> tuple[Path, dict[str, str]]:
    """Create the README's secret, service and program; return a directory and an environment."""
    cluster.create_secret("db-password", PASSWORDS[0].encode())
    cluster.create_service("web", 20001, "db-password")
    (program,) = re.findall(r"(?s)<<'END'\n(.*?)END\n", (ROOT / "README.md").read_text())
    directory = cluster.base / "app"
    directory.mkdir()
    directory.chmod(0o755)
    (directory / "app.sh").write_text(program)
    (directory / "app.sh").chmod(0o644)
    home = str(open_admin_shell(cluster).home)
    return directory, {
        "PATH": f"{SCRIPTS}:{os.defpath}",
        "HOME": home,
        "XDG_CONFIG_HOME": home,
        "NODE": str(cluster.agents[0].run_dir),
    }


def play_demo(recorder: Recorder, cluster: RunningCluster, program: int, operator: int) -> None:
    """Rotate, kill the leader, and rotate again, while the program runs."""

    def wait_for_login(password: str) -> None:
        login = f"logging in with {password}"
        recorder.watch_until(lambda: login in recorder.transcripts[program].rows, login)

    def rotate(version: int) -> None:
        password = PASSWORDS[version - 1]
        output = recorder.run(
            operator, f"printf %s {password} | strongroom secret rotate db-password"
        )
        assert re.search(rf"(?m)^version {version} on 1 of 1 node in ", output), output
        wait_for_login(password)
        recorder.watch(READING_S)

    def show_leader() -> str:
        output = recorder.run(operator, "strongroom manager ls")
        (name,) = re.findall(r"(?m)^(m\d) +ready +yes ", output)
        recorder.watch(READING_S)
        return name

    def is_down(name: str) -> bool:
        managers = cluster.ok("GET", "/v1/managers")["managers"]
        return [manager["name"] for manager in managers if manager["state"] != "ready"] == [name]

    recorder.type(program, "strongroom-agent exec --run-dir $NODE --service web -- sh app.sh")
    wait_for_login(PASSWORDS[0])
    rotate(2)
    name = show_leader()
    leader = cluster.leader()
    assert leader.name == name
    recorder.run(operator, f"kill -9 {leader.pid}    # {name}, the leader")
    assert leader.wait() == -signal.SIGKILL
    rotate(3)
    recorder.watch_until(lambda: is_down(name), f"{name} counts as down")
    assert show_leader() != name
    recorder.watch(LAST_SCREEN_S)


def check_program(transcript: Transcript, duration_s: float) -> None:
    """Fail unless one run of the program used each password in turn, and never missed a login."""
    _command, *logins, last = transcript.rows
    assert last == "", f"the program ended: {transcript.rows}"
    used = [login for login, _ in groupby(logins)]
    assert used == [f"logging in with {password}" for password in PASSWORDS], logins
    times = [time_s for time_s, text in transcript.received if "logging in" in text]
    gap_s = max(later - earlier for earlier, later in pairwise([*times, duration_s]))
    assert gap_s < MAX_LOGIN_GAP_S, f"the program was silent for {gap_s:.1f} s"


def main() -> None:
    """Record the demo, check its outcome, and write the animated SVG."""
    recorder = Recorder()
    with running_cluster(managers=3, engine="etcd", agents=1) as cluster:
        place = prepare_demo(cluster)
        with (
            recorder.open_shell("A program reads its password every 3 s", *place) as program,
            recorder.open_shell("An operator rotates it, and kills the leader", *place) as operator,
        ):
            play_demo(recorder, cluster, program, operator)
            duration_s = recorder.elapsed_s
    check_program(recorder.transcripts[program], duration_s)
    assert duration_s <= MAX_DURATION_S, f"it took {duration_s:.1f} s; record on an idle machine"
    transcripts = list(recorder.transcripts.values())
    paths = [text for transcript in transcripts for _, text in transcript.received if "/" in text]
    assert not paths, f"the terminals showed a path: {paths}"
    PICTURE.write_text(draw_animation(TITLE, transcripts, duration_s))


if __name__ == "__main__":
    main()
