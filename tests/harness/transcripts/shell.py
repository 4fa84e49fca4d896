"""The small shell that runs a transcript's commands on a simulated cluster.

It knows quotes, `$NAME`, `NAME=$(command)`, `|`, `< file`, `> file` and `2>&1`; operators need
spaces around them. A pipeline has the exit code of its last failed command. The commands are
`strongroom` and the methods `do_*` of `Shell`.

`$HOME` and `$ROOT` (the members' directories) are always set. `cluster` adds `$UNLOCK_KEY`, and for
each manager `$M1_SOCKET`, `$M1_API`, `$M1_JOIN` and `$M1_PEER`. Each `strongroom` command starts
at the next whole second of simulated time.
"""

import contextlib
import json
import math
import re
import shutil
import time
from collections.abc import Iterator
from unittest import mock

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.manager.storage import engine_start
from tests.harness.clusters.command_line import CommandResult
from tests.harness.fakes.hooks import CredentialIssuer
from tests.harness.simulation.processes import (
    InProcessCommandLine,
    SimulatedCluster,
    blocking_cluster,
)
from tests.harness.simulation.shared_engine import SharedStore
from tests.harness.transcripts.fixed_host import ENVIRONMENT, START_S, fix_host
from tests.harness.transcripts.masks import Masks

_WORD_PART = r"""'[^']*'|"[^"]*"|[^\s'"]+"""


class TranscriptError(Exception):
    """A line of a transcript uses an unknown command or variable."""


class Shell:
    """The state of one transcript: its cluster, current user and variables."""

    def __init__(self, cluster: SimulatedCluster, cleanup: contextlib.ExitStack) -> None:
        self._cluster, self._cleanup = cluster, cleanup
        self._variables = {"ROOT": str(cluster.base)}
        self._masks = Masks()
        self._issuer = CredentialIssuer()
        self._stdin = ""
        self.do_su("admin")

    def run(self, line: str) -> CommandResult:
        """Run one command line, and return its exit code and unmasked output."""
        if assignment := re.fullmatch(r"(\w+)=\$\((.*)\)", line):
            done = self.run(assignment[2])
            self._variables[assignment[1]] = done.stdout.rstrip("\n")
            return CommandResult(done.code, "", done.stderr)
        return self._run_pipeline(re.findall(f"(?:{_WORD_PART})+", line), "")

    def run_strongroom(self, arguments: list[str], stdin: bytes) -> CommandResult:
        """Run one `strongroom` command as the current user."""
        return self._user.run(*arguments, stdin=stdin)

    def mask(self, text: str) -> str:
        """Return `text` with placeholders for everything that differs between runs."""
        return self._masks.apply(text, self._variables)

    def _run_pipeline(self, words: list[str], stdin: str) -> CommandResult:
        if "|" in words:
            first = self._run_pipeline(words[: words.index("|")], stdin)
            rest = self._run_pipeline(words[words.index("|") + 1 :], first.stdout)
            return CommandResult(rest.code or first.code, rest.stdout, first.stderr + rest.stderr)
        match words:
            case [*command, "<", file]:
                return self._run_pipeline(command, self.do_cat(self._expand(file)))
            case [*command, ">", file]:
                done = self._run_pipeline(command, stdin)
                path = self._user.home / self._expand(file)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.touch(0o600)
                path.write_bytes(done.stdout.encode(errors="surrogateescape"))
                return CommandResult(done.code, "", done.stderr)
            case [*command, "2>&1"]:
                done = self._run_pipeline(command, stdin)
                return CommandResult(done.code, done.stdout + done.stderr, "")
        program, *arguments = map(self._expand, words)
        if program == "strongroom":
            now_s = self._cluster.members.loop.time()
            time.sleep(math.floor(now_s + 1.001) - now_s)
            return self.run_strongroom(arguments, stdin.encode(errors="surrogateescape"))
        self._stdin = stdin
        if not hasattr(self, f"do_{program}"):
            known = ", ".join(name[3:] for name in dir(self) if name.startswith("do_"))
            raise TranscriptError(f"unknown command `{program}`; use strongroom, {known}")
        return CommandResult(0, getattr(self, f"do_{program}")(*arguments) or "", "")

    def _get_variable(self, name: str) -> str:
        if name not in self._variables:
            advice = "" if self._cluster.managers else "; `$ cluster` sets more"
            raise TranscriptError(f"${name} is not set, only {', '.join(self._variables)}{advice}")
        return self._variables[name]

    def _expand(self, word: str) -> str:
        return "".join(
            part[1:-1]
            if part.startswith("'")
            else re.sub(r"\$(\w+)", lambda found: self._get_variable(found[1]), part.strip('"'))
            for part in re.findall(_WORD_PART, word)
        )

    # --- the cluster ---

    def do_cluster(self, *settings: str) -> None:
        """`cluster managers=1 nodes=0` creates a cluster, and the context of its operator `admin`.

        The members are m1, m2... and n1, n2... Any other NAME=JSON goes into the `init` request.
        """
        pairs = (setting.split("=", 1) for setting in settings)
        request = {name: json.loads(value) for name, value in pairs}
        nodes = request.pop("nodes", 0)
        self._cluster.initialise(**request)
        for _ in range(nodes):
            self._cluster.add_agent()
        if nodes:
            time.sleep(18)  # a new leader places no task until all nodes have had time to connect
        self._variables["UNLOCK_KEY"] = self._cluster.unlock_key
        self._define_addresses()
        self._user.ok("operator", "renew", "admin", "--admin-socket", self._variables["M1_SOCKET"])

    def do_start(self, name: str) -> None:
        """`start MEMBER` starts a stopped manager or agent, or a new manager without data."""
        if name == f"m{len(self._cluster.managers) + 1}":
            self._cluster.add_manager()
            self._define_addresses()
        else:
            self._get_member(name).start()

    def do_stop(self, name: str) -> None:
        """`stop MEMBER` stops a manager or a node's agent."""
        self._get_member(name).stop()

    def do_erase(self) -> None:
        """`erase` stops all managers and deletes their data, as a disaster would."""
        for manager in self._cluster.managers:
            manager.stop()
            shutil.rmtree(manager.base / "data")
            (manager.base / "data").mkdir(0o700)
        members = self._cluster.members
        members.store = SharedStore()
        # A restore starts its engine directly, and would look for a real etcd.
        simulated_engine = mock.patch.object(engine_start, "start_engine", members._start_engine)
        self._cleanup.enter_context(simulated_engine)

    def do_join(self, name: str, token: str) -> None:
        """`join NODE TOKEN` joins a new node, and starts its agent."""
        agent = self._cluster._new_agent(name, ())
        self._cluster.agents.append(agent)
        agent.join(token, [manager.join for manager in self._cluster.managers])
        agent.start()

    def do_unlock(self) -> None:
        """`unlock` unlocks all locked managers at the same time, with `$UNLOCK_KEY`."""
        self._cluster.unlock_key = self._variables["UNLOCK_KEY"]
        self._cluster.unlock_all()

    def do_files(self, service: str) -> str:
        """`files SERVICE` prints the name and content of the service's files on every node."""
        return "".join(
            f"{agent.name} {file.name}: {file.read_text().encode('unicode_escape').decode()}\n"
            for agent in self._cluster.agents
            for file in sorted(agent.mount(service).glob("[!.]*"))
        )

    def do_hook(self, outcome: str, *actions: str) -> None:
        """`hook works` or `hook fails ACTION...` installs a fake rotation hook named `party`."""
        assert outcome == ("fails" if actions else "works")
        self._issuer.refuses = set(map(HookAction, actions))
        # The simulation does not wait for child processes, so the hook cannot be a program.
        methods = {
            name: getattr(self._issuer, name)
            for name in ("check", "find_kind", "listed", "call", "test")
        }
        self._cleanup.enter_context(mock.patch.multiple(Hooks, **methods))

    def do_sleep(self, seconds: str) -> None:
        """`sleep SECONDS` lets the cluster run for that much simulated time."""
        time.sleep(float(seconds))

    def _get_member(self, name: str):
        members = (*self._cluster.managers, *self._cluster.agents)
        return {member.name: member for member in members}[name]

    def _define_addresses(self) -> None:
        for name, manager in self._cluster.members.managers.items():
            self._variables |= {
                f"{name.upper()}_SOCKET": str(manager.config.admin_socket),
                f"{name.upper()}_API": manager.config.api_address,
                f"{name.upper()}_JOIN": manager.config.join_address,
                f"{name.upper()}_PEER": manager.config.peer_address,
            }

    # --- the user's machine ---

    def do_su(self, user: str) -> None:
        """`su USER` continues in that user's home directory, which has its own contexts."""
        self._user = InProcessCommandLine(self._cluster.base / "home" / user, ENVIRONMENT)
        self._variables["HOME"] = str(self._user.home)

    def do_export(self, setting: str) -> None:
        """`export NAME=VALUE` sets an environment variable until the next `su`."""
        self._user.env.update([setting.split("=", 1)])

    def do_unset(self, name: str) -> None:
        """`unset NAME` removes a variable that `export` has set."""
        del self._user.env[name]

    def do_printf(self, text: str) -> str:
        """`printf TEXT` prints ASCII text, in which backslash escapes are interpreted."""
        data = text.encode("ascii").decode("unicode_escape").encode("latin-1")
        return data.decode(errors="surrogateescape")

    def do_cat(self, file: str) -> str:
        """`cat FILE` prints a text file."""
        return (self._user.home / file).read_bytes().decode()

    def do_ls(self, directory: str = ".") -> str:
        """`ls [DIRECTORY]` prints the names in a directory."""
        return "".join(f"{path.name}\n" for path in sorted((self._user.home / directory).iterdir()))

    def do_chmod(self, mode: str, file: str) -> None:
        """`chmod OCTAL FILE` changes a file's mode. `>` creates files with mode 600."""
        (self._user.home / file).chmod(int(mode, 8))

    def do_grep(self, *words: str) -> str:
        """`grep [-o] REGEX` prints the matching lines, or only the matches. One must exist."""
        *flags, pattern = words
        assert flags in ([], ["-o"])
        matches = [
            found for line in self._stdin.splitlines() if (found := re.search(pattern, line))
        ]
        assert matches, f"{pattern!r} is not in {self._stdin!r}"
        return "".join(f"{found[0] if flags else found.string}\n" for found in matches)

    def do_jq(self, path: str) -> str:
        """`jq .tokens.0.id` prints one part of a JSON document; a string has no quotes."""
        value = json.loads(self._stdin)
        for key in filter(None, path.split(".")):
            value = value[int(key) if isinstance(value, list) else key]
        return f"{value if isinstance(value, str) else json.dumps(value)}\n"

    def do_mask(self, kind: str, pattern: str) -> None:
        """`mask KIND REGEX` replaces matches in the output with `<KIND-1>`, `<KIND-2>` etc."""
        self._masks.patterns[kind] = pattern


@contextlib.contextmanager
def open_shell(shell_class: type[Shell] = Shell) -> Iterator[Shell]:
    """Yield a shell whose cluster has no members yet. A subclass can vary how commands run."""
    with (
        fix_host(),
        contextlib.ExitStack() as cleanup,
        blocking_cluster(2, START_S) as (members, waits),
        waits.on_plain_sockets(),
        contextlib.closing(SimulatedCluster(members)) as cluster,
    ):
        members.write_log = lambda _line: None  # the log would bury a failed transcript's diff
        yield shell_class(cluster, cleanup)
