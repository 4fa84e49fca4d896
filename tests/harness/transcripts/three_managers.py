"""Replays a transcript on three managers, with troubles that one healthy manager never has.

Neither a lost response nor a manager that lags may change an exit code or the final state. Both are
compared with a plain run on the same managers. A transcript that starts, stops or erases managers
keeps its own number of them.
"""

import itertools
import re
import ssl
import threading
from functools import cache
from pathlib import Path
from unittest import mock

from strongroom.agent.config import AgentConfig
from strongroom.cluster.client.context_files import ContextFiles
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.https_client import _Exchange
from tests.harness.simulation import cluster as members
from tests.harness.transcripts.files import TRANSCRIPTS
from tests.harness.transcripts.final_state import describe_state
from tests.harness.transcripts.shell import Shell, open_shell

LAG_S = 1.8
"""Longer than the second between two commands, and shorter than a brief barrier."""
SETTLE_S = 30
IN_THE_GATE = {"two_operators", "ca", "operator", "token", "team", "key", "secret", "service"}
GATE = [path for path in TRANSCRIPTS if path.stem in IN_THE_GATE]
REST = [path for path in TRANSCRIPTS if path.stem not in IN_THE_GATE]
_CHOOSES_MANAGERS = re.compile(r"^\$ (start m|stop m|erase|cluster.* managers=[^1])", re.MULTILINE)


class PlainShell(Shell):
    """A shell whose `cluster` has three managers, if `adds_managers` is set.

    The agents then stay with m1, which never lags. Late files would change how rollouts end.
    """

    adds_managers = False

    def do_cluster(self, *settings):
        def configure_agent(*arguments, **more):
            return AgentConfig(*arguments, managers=(self._cluster.managers[0].api,), **more)

        if self.adds_managers:
            settings = (*settings, "managers=3")
            self._cleanup.enter_context(mock.patch.object(members, "AgentConfig", configure_agent))
        super().do_cluster(*settings)

    def describe_state(self, typed):
        self.do_sleep(SETTLE_S)
        return describe_state(self._cluster, typed)


class LosingShell(PlainShell):
    """Each write of each command takes effect, but its first response does not arrive."""

    def run_strongroom(self, arguments, stdin):
        send, lost = _Exchange.send, set()

        def send_and_lose(exchange, method, path, headers, body):
            send(exchange, method, path, headers, body)
            is_command = threading.current_thread() is threading.main_thread()
            is_remote = isinstance(exchange._socket, ssl.SSLSocket)
            # A token is replaced only once, so its replacement counts as the same write.
            adds_operator = method == "POST" and re.fullmatch("/v1/operators(/[^/]+/token)?", path)
            write = "an operator's token" if adds_operator else (method, path, body and bytes(body))
            if is_command and is_remote and method not in {"GET", "HEAD"} and write not in lost:
                lost.add(write)
                exchange.read_head()
                raise errors.OutcomeUnknown

        with mock.patch.object(_Exchange, "send", send_and_lose):
            return super().run_strongroom(arguments, stdin)


class LaggingShell(PlainShell):
    """Each command comes from a client that knows no revision, and reaches a manager that lags.

    The followers take turns. One lags while the other serves a command, and so it begins the next
    command without the changes of the previous one.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._turns = itertools.count()

    def run_strongroom(self, arguments, stdin):
        follower = self._choose_follower()
        if follower is None:
            return super().run_strongroom(arguments, stdin)
        load, first = ContextFiles.seen, self._cluster.managers[0]

        def load_without_revision(files, name):
            return load(files, name)._replace(revision="", last_good=follower.api)

        arguments = [follower.join if word == first.join else word for word in arguments]
        with mock.patch.object(ContextFiles, "seen", load_without_revision):
            return super().run_strongroom(arguments, stdin)

    def do_join(self, name, token):
        follower = self._choose_follower() or self._cluster.managers[0]
        agent = self._cluster._new_agent(name, ())
        self._cluster.agents.append(agent)
        agent.join(token, [follower.join])
        agent.start()

    def _choose_follower(self):
        """Return the manager whose turn it is, and let the other followers lag from now on."""
        engines = self._cluster.members.store.engines
        followers = [m for m in self._cluster.managers[1:] if m._config.peer_address in engines]
        if not followers:
            return None
        chosen = followers[next(self._turns) % len(followers)]
        for follower in followers:
            engines[follower._config.peer_address].lag_s = 0 if follower is chosen else LAG_S
        return chosen


def play(path: Path, shell_class: type[PlainShell]) -> tuple[list[tuple[str, int, str]], set[str]]:
    """Return each command of a transcript with its exit code and errors, and the final state."""
    text = path.read_text(encoding="utf-8")
    commands = [line[1:].strip() for line in text.splitlines() if line.startswith("$")]
    with open_shell(shell_class) as shell:
        shell.adds_managers = not _CHOOSES_MANAGERS.search(text)
        results = []
        for command in commands:
            try:
                done = shell.run(command)
            except (AssertionError, LookupError, ValueError) as error:
                # `grep` and `jq` fail like this if the output lacks what they look for.
                results.append((command, -1, repr(error)))
            else:
                results.append((command, done.code, done.stderr))
        return results, shell.describe_state(text)


@cache
def _play_plainly(path: Path):
    return play(path, PlainShell)


def list_differences(path: Path, shell_class: type[PlainShell], plant=lambda: None) -> list[str]:
    """Return a line for each exit code and each part of the final state that a trouble changes.

    `plant` can add a bug after the plain run.
    """
    plain, plain_state = _play_plainly(path)
    plant()
    troubled, state = play(path, shell_class)
    return [
        *(
            f"`{command}` exits with {code} instead of {expected}: {stderr}"
            for (command, expected, _), (_, code, stderr) in zip(plain, troubled, strict=True)
            if code != expected
        ),
        *(f"lacks {line}" for line in sorted(plain_state - state)),
        *(f"gains {line}" for line in sorted(state - plain_state)),
    ]


_DISCARD = {
    "`strongroom backup lost --discard \\w+` exits with 1": (
        "it takes several transactions, so no response is stored; the retry finds nothing left, "
        "and says that an earlier attempt got no response"
    )
}
EXEMPTIONS = {
    ("backup_lost", LosingShell): _DISCARD,
    ("backup_restore", LosingShell): _DISCARD,
    ("hook", LosingShell): {
        "`strongroom hook test party --secret db` exits with 1": (
            "each manager is asked once, and one that does not respond is reported as not tested"
        )
    },
}
"""For a transcript and a trouble, a pattern of differences that are right, and the reason."""


def judge(path: Path, shell_class: type[PlainShell]) -> None:
    """Fail if a trouble changes anything without an exemption, or if an exemption is needless."""
    differences = list_differences(path, shell_class)
    patterns = EXEMPTIONS.get((path.stem, shell_class), {})
    wrong = [line for line in differences if not any(re.match(p, line) for p in patterns)]
    assert not wrong, "\n".join(wrong)
    unused = [p for p in patterns if not any(re.match(p, line) for line in differences)]
    assert not unused, f"these exemptions are needless: {unused}"
