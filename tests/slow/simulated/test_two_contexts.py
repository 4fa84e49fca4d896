"""Replays the transcripts while another context is current, and judges every printed command.

The parsers say which commands need a cluster, so the judge shares no list with the product.
"""

import contextlib
import functools
import html
import itertools
import re
import shutil
from argparse import Namespace

import pytest

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.features.ui import pages
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.documentation.named_commands import (
    CommandChecker,
    MentionedCommand,
    find_parser,
    needs_cluster,
    split_command,
)
from tests.harness.transcripts.files import TRANSCRIPTS, replay
from tests.harness.transcripts.shell import Shell, open_shell

# A command in double quotes is for another person, who has other contexts.
PRINTED = re.compile(r"(?<![\w\"/.-])strongroom ((?:(?! [|&<>] |  )[^`\n])+)")
FLAG = re.compile(r" --context \w+")

get_checker = functools.cache(CommandChecker)


def list_cluster_commands(text):
    """Return the words of each command in `text` that needs a cluster."""
    commands = (split_command(found) for found in PRINTED.findall(text))
    return [words for words in commands if needs_cluster(words) and "--help" not in words]


def get_value(words, flag):
    return dict(itertools.pairwise(words)).get(flag)


class TwoContextShell(Shell):
    """Makes another context current, and chooses the right one by flag and by variable in turns."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._by_flag = itertools.cycle([True, False])
        self.judged = 0

    def run_strongroom(self, arguments, stdin):
        files = ContextFiles(read_settings(self._user.env))
        try:
            own = files.chosen(get_value(arguments, "--context")).name
        except ClusterError:
            own = None
        if own is None or not needs_cluster(arguments):
            return super().run_strongroom(arguments, stdin)
        socket = get_value(arguments, "--admin-socket")
        with self._use_other_context(files, own):
            if not socket and "--context" not in arguments:
                if next(self._by_flag):
                    arguments = ["--context", own, *arguments]
                else:
                    self._user.env["STRONGROOM_CONTEXT"] = own
            done = super().run_strongroom(arguments, stdin)
        is_json = get_value(arguments, "--format") == "json"
        assert not (is_json and FLAG.search(done.stdout)), "JSON stays as it is"
        for words in list_cluster_commands(done.stderr + ("" if is_json else done.stdout)):
            self._judge(words, own, socket)
        return done

    @contextlib.contextmanager
    def _use_other_context(self, files, own):
        env, current = dict(self._user.env), files.current()
        other = shutil.copy(files.directory / f"{own}.json", files.directory / "other.json")
        files.use("other")
        yield
        other.unlink()
        files.use(current)
        self._user.env = env

    def _judge(self, words, own, socket):
        self.judged += 1
        command = MentionedCommand("", ("strongroom", *words), is_to_type=False)
        assert get_checker().check(command) == "", words
        if socket and "--admin-socket" in find_parser(words)._option_string_actions:
            assert get_value(words, "--admin-socket") == socket, words
        elif words[-1] != "--admin-socket":  # which is for root, on a manager
            assert get_value(words, "--context") == ("CONTEXT" if socket else own), words


def load_until_last_advice(path):
    """Return a transcript's lines, up to the last command that connects and suggests another."""
    blocks = re.split(r"(?m)^(?=[#$])", path.read_text(encoding="utf-8"))
    while blocks:
        typed, _, printed = blocks[-1].partition("\n")
        last = typed[typed.rfind("strongroom ") :]  # of a pipeline
        if list_cluster_commands(last) and list_cluster_commands(printed):
            break
        blocks.pop()
    return "".join(blocks).splitlines()


def without_flags(lines):
    return [" ".join(FLAG.sub("", line).split()) for line in lines]


@pytest.mark.parametrize(
    "path", [*filter(load_until_last_advice, TRANSCRIPTS)], ids=lambda path: path.stem
)
def test_printed_commands_name_their_cluster_and_nothing_else_changes(path):
    recorded = load_until_last_advice(path)
    with open_shell(TwoContextShell) as shell:
        actual = list(replay(recorded, shell))
    assert shell.judged
    assert without_flags(actual) == without_flags(recorded)


@pytest.fixture
def admin():
    """An admin whose context `default` is current, beside `staging`; no node fits service web."""
    with open_shell() as shell:
        for line in (
            "cluster nodes=1",
            "strongroom operator add ada --role admin --output ada.token",
            "strongroom operator enrol --manager $M1_JOIN --token-file ada.token --context staging",
            "strongroom secret create db --generate password",
            "strongroom service create web --secret db --constraint node.labels.a==b --detach",
            "sleep 60",
        ):
            assert shell.run(line).code == 0, line
        yield shell._user


def test_commands_on_a_terminal_and_on_the_page_name_their_cluster(admin, monkeypatch):
    shown = {
        line: "".join(admin.run_on_terminal(f"{line} --context staging"))
        for line in (
            "status",
            "service ps web",
            "service inspect web",
            "service update web --label-add a=b --detach",
            "secret rm db",
            "kv delete db",
        )
    }
    for name, value in {**admin.env, "STRONGROOM_CONTEXT": "staging"}.items():
        monkeypatch.setenv(name, value)
    site = pages.Pages(Namespace(context=None, edit=False), Clock())
    for view in pages.VIEWS:
        if view.path in {"/", "/nodes", "/services/{name}"}:
            codes = re.findall("<code[^>]*>(.*?)<", site.draw(view, {"name": "web"}).html)
            shown[view.path] = html.unescape("\n".join(codes))
    for place, text in shown.items():
        named = {get_value(words, "--context") for words in list_cluster_commands(text)}
        assert named == {"staging"}, (place, text)


def test_change_on_a_terminal_names_its_context_once_if_there_are_several(admin):
    notice = "strongroom: using context default\n"
    assert admin.run_on_terminal("secret create a --generate hex -q") == ("a\n", notice)
    assert admin.run_on_terminal("secret rm a db")[1].count(notice) == 1
    assert "context staging" in admin.run_on_terminal("node drain n1 --context staging")[1]
    assert notice not in admin.run_on_terminal("secret ls")[1]
    assert notice not in admin.run("node", "activate", "n1").stderr
    admin.ok("context", "rm", "staging")
    assert notice not in admin.run_on_terminal("node drain n1")[1]
