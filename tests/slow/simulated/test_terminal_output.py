"""The output of list and `inspect` commands fits a terminal, and is unchanged in a pipe."""

import argparse
import asyncio
import contextlib
import functools
import re
from collections.abc import Iterator

import pytest

from strongroom.cluster.cli.main import COMMANDS, command_module, main
from strongroom.cluster.cli.shared.arguments import Parser
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.fakes.screen import capture_screen
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster

NODE = "build-server-eu-west-3"
READS = {
    "audit archives": "--admin-socket {socket}",
    "audit query": "--until {ready_at}",
    "audit tail": "--until {ready_at}",
    "audit verify": "",
    "backup key ls": "",
    "backup lost": "",
    "backup ls": ".",
    "backup rights ls": "",
    "backup verify": "nightly.backup",
    "ca ls": "",
    "config inspect": "nginx.conf",
    "config ls": "",
    "context ls": "",
    "context show": "",
    "events": "",
    "hook ls": "",
    "image ls": "",
    "image policies": "",
    "key unlock ls": "",
    "manager ls": "",
    "node evict": "n1 --rotate",
    "node exposure": "n1",
    "node inspect": NODE,
    "node ls": "",
    "operator leftovers": "",
    "operator ls": "",
    "operator signing-key ls": "",
    "project ls": "",
    "rollout inspect": "{paused}",
    "rollout ls": "",
    "secret access": "db",
    "secret inspect": "db shop-payment-password-1",
    "secret ls": "",
    "secret rotation": "db",
    "secret versions": "db",
    "secret where": "db",
    "service ids": "",
    "service inspect": "shop web",
    "service ls": "",
    "service names": "",
    "service ps": "shop web",
    "team inspect": "shop",
    "team ls": "",
    "token ls": "",
}
"""The commands that print a list or an object, with their arguments."""
OTHER_VERBS = (
    "accept activate add admit adopt check checkpoint create discard doctor drain export finish "
    "import label logs pause prune resume rm rollback rotate set sign status test trust ui update "
    "wait withdraw"
)
"""Verbs that are not tested here, because they modify the cluster or have a special layout."""
UNTRIED = {"key unlock verify", "sign-on show"}
"""Read commands that are not tested here. `key unlock verify` prints only a sentence. `sign-on
show` needs an identity provider, and has the layout of `context show`."""
SET_UP = (
    f"node drain {NODE}",
    "secret import .env --service shop",
    f"node activate {NODE}",
    "secret create db --generate password --rotate-every 30d --label team=shop",
    "config create nginx.conf .env",
    "service create web --secret db --config nginx.conf --global",
    "secret rotate db --generate password",
    "secret rollback db",
    (
        "service update web --secret-add shop-payment-password-1 --detach --update-delay 1h "
        "--update-parallelism 1"
    ),
    f"node update {NODE} --label-add zone=eu-west-1a --label-add disk=ssd",
    "operator add alice --role member --output alice.token",
    "team create shop --member alice:view --grant team=shop:control --grant tier=web:use",
    "project create shop --label team=shop --max-bytes 1000000",
    "backup key create --output recovery.key",
    "backup create nightly.backup",
)


class Shell(InProcessCommandLine):
    arguments: dict[str, str]

    def words(self, command: str) -> list[str]:
        return f"{command} {READS[command]}".format(**self.arguments).split()

    @functools.cache  # noqa: B019  # there is one shell
    def screen(self, command: str, *flags: str, width: int = 80) -> list[str]:
        with capture_screen(width, **self.env) as screen, contextlib.chdir(self.home):
            assert main([*self.words(command), *flags]) == 0, command
        return screen.lines()


@pytest.fixture(scope="module")
def shell() -> Iterator[Shell]:
    """Yield an admin's shell for a simulated cluster that gives commands plenty to print. It has 40
    imported secrets, a paused rollout and an evicted node.
    """
    with simulated_cluster() as cluster:
        for name in (NODE, "n1"):
            cluster.add_agent(name=name)
        # A rollout begins with the lowest id, and stays paused only if the other node remains.
        assert cluster.node("n1")["id"] < cluster.node(NODE)["id"], "swap the two names above"
        shell = open_admin_shell(cluster, Shell)
        shell.env = {key: shell.env[key] for key in ("HOME", "XDG_CONFIG_HOME")}
        (shell.home / ".env").write_text("".join(f"PAYMENT_PASSWORD_{n}={n}\n" for n in range(40)))
        for line in SET_UP:
            shell.ok(*line.split())
        (paused,) = (
            rollout["id"] for rollout in shell.json("rollout", "ls") if rollout["spec_number"] == 2
        )
        shell.ok("rollout", "pause", paused)
        shell.ok("node", "evict", "n1", "--rotate")
        shell.arguments = {
            "paused": paused,
            "join": f"127.0.0.1:{cluster.managers[0].join_port}",
            "socket": str(cluster.managers[0].admin_socket),
            "ready_at": cluster.members.clock.now().isoformat(),
        }
        cluster.members.loop.run_until_complete(asyncio.sleep(30))
        yield shell


def list_commands_with_format(parser: argparse.ArgumentParser, words: str) -> Iterator[str]:
    if "--format" in parser._option_string_actions:
        yield words
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, below in action.choices.items():
                yield from list_commands_with_format(below, f"{words} {verb}")


def test_layout_tests_cover_every_list_and_inspect_command() -> None:
    commands = set()
    for name in COMMANDS:
        parser = Parser(prog=name)
        command_module(name).add_commands(parser)
        commands |= set(list_commands_with_format(parser, name))
    assert {command for command in commands if command.split()[-1] not in OTHER_VERBS.split()} == {
        *READS,
        *UNTRIED,
    }


@pytest.mark.parametrize("width", [80, 120])
def test_terminal_output_has_no_overlong_lines_or_raw_values_such_as_iso_timestamps(
    shell: Shell, width: int
):
    raw = re.compile(r"\dT\d\d:|spiffe://|manager/\w{26}| \d+\.0$|: -$")
    lines = [(command, line) for command in READS for line in shell.screen(command, width=width)]
    assert [entry for entry in lines if len(entry[1]) > width or raw.search(entry[1])] == []


def test_explicit_table_format_prints_the_same_on_a_terminal_as_in_a_pipe(shell: Shell) -> None:
    # These write to the audit log, and report that write or its id.
    for command in READS.keys() - {"audit verify", "node evict"}:
        piped = shell.ok(*shell.words(command))
        assert "\x1b" not in piped
        assert shell.screen(command, "--format", "table") == piped.splitlines(), command


def test_piped_output_keeps_the_layout_of_earlier_releases(shell: Shell) -> None:
    heading, shop, _ = shell.ok("service", "ls").splitlines()
    assert " ".join(heading.split()) == "NAME TASKS SECRETS CONFIGS CONSTRAINTS SPEC UPDATED"
    assert re.fullmatch(r"shop  1/1 +([\w-]+,){39}[\w-]+  - +- +1 +[\d-]{10}T[\d:.]{12}Z", shop)
    assert "\n  every s: 2592000.0\n" in shell.ok("secret", "inspect", "db")
    assert "rollback" not in shell.ok("rollout", "ls")
    assert shell.screen("service ls", "-q") == ["shop", "web"]


def test_piped_output_has_every_field_and_the_newer_ones_last(shell: Shell) -> None:
    headings = r"(?m)^  NUMBER .* EXPOSED BY  IMPORTED  LEAKED$"
    assert re.search(headings, shell.ok("secret", "inspect", "db"))
    create = "service create lonely --constraint node.labels.a==b --detach"
    created = shell.json(*create.split())
    try:
        *_, targets, waiting = shell.ok("rollout", "inspect", created["rollout"]).splitlines()
        assert targets == "targets: -"
        assert waiting.startswith("waiting: ")
    finally:
        shell.ok("service", "rm", "lonely")


def test_audit_search_finds_a_manager_by_the_name_that_a_terminal_shows(shell: Shell) -> None:
    (manager,) = shell.json("manager", "ls")
    assert f" manager/{manager['id']} " in shell.ok("audit", "query", "--caller", "manager/m1")


def test_progress_message_fits_the_terminal_and_is_erased(shell: Shell) -> None:
    with capture_screen(30, **shell.env) as screen, contextlib.redirect_stderr(screen):
        assert main(["audit", "verify"]) == 0
    assert screen.getvalue().startswith("\r\x1b[Jwaiting for the manager to ve\r\x1b[J")


@pytest.mark.parametrize("command", ["node exposure", "node evict", "secret ls", "service inspect"])
def test_narrow_terminal_still_shows_every_secret_name(shell: Shell, command: str) -> None:
    words = " ".join(shell.screen(command, width=40)).split()
    assert {f"shop-payment-password-{n}" for n in range(40)} <= set(words)


@pytest.mark.parametrize(
    ("command", "pattern"),
    [
        ("service ls", r"^shop .* and 3\d more "),
        ("secret inspect", r"\Adb: version 3 \(created .*\), used by web$"),
        ("secret inspect", r"^Rotates every 30d .* next in \d+ days"),
        ("secret inspect", r"^It must be rotated: node n1 was evicted"),
        ("service inspect", r"\Ashop: 1 of 1 task placed"),
        ("node inspect", rf"\A{NODE}: ready, availability active, 2 tasks"),
        ("rollout inspect", r"\Aweb: the rollout of settings v2 is paused(?![\s\S]*done: )"),
        ("rollout ls", r" rollback +db +version 1 "),
        ("team inspect", r"^grants: +team=shop:control, tier=web:use$"),
        ("audit query", r" manager/m1 "),
        ("audit verify", r"^verdict +OK, "),
        ("backup verify", r"^opens with: "),
        ("ca ls", r"\AROLE .* ID$"),
        ("events", r"secret db updated by operator/admin: version from 2 to 1"),
        ("secret where", r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"),
        ("node exposure", r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d"),
    ],
)
def test_terminal_output_has_readable_summaries_and_dates(shell: Shell, command: str, pattern: str):
    assert re.search(pattern, "\n".join(shell.screen(command)), re.MULTILINE)


def test_operator_add_on_a_terminal_advises_a_command_that_enrols(shell: Shell, capsys) -> None:
    token = str(shell.home / "bob.token")
    with capture_screen(**shell.env):
        assert main(["operator", "add", "bob", "--role", "member", "--output", token]) == 0
    _, *words = capsys.readouterr().err.split("`")[1].split()
    values = {"HOST": shell.arguments["join"], "FILE": token}
    assert "enrolled as bob" in shell.ok(
        *map(values.get, words, words, strict=True), "--context", "bob"
    )
