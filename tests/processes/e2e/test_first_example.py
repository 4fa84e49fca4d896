"""Type the example of the README and the first tutorial, unchanged, into two terminals."""

import re
import sys
from contextlib import suppress
from typing import NamedTuple

import pytest

from strongroom.cluster.cli.main import main
from tests.harness.clusters.dev import (
    NO_NAMESPACES,
    STRONGROOM,
    TIMEOUT_S,
    WITHOUT_ROOT,
    Terminal,
    run_dev,
    user,
)
from tests.harness.documentation.how_to_pages import ROOT

__all__ = ["user"]  # fixtures

README = (ROOT / "README.md").read_text()
TUTORIAL = (ROOT / "docs" / "tutorial" / "first-application.md").read_text()
FIRST, SECOND = "(strongroom dev) $ ", "$ "
"""The prompts of the two terminals."""


class Step(NamedTuple):
    prompt: str
    command: str
    """The command to type. It is empty if the step only shows more output of a running program."""
    output: str


def parse_steps(page):
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        running, *parts = re.split(r"(?m)^((?:\(strongroom dev\) )?\$ )", block)
        if running:
            yield Step(FIRST, "", running)
        for prompt, text in zip(parts[::2], parts[1::2], strict=True):
            command, _, output = (text.rstrip(), "", "") if "<<" in text else text.partition("\n")
            yield Step(prompt, command, output)


def mask_variable_parts(text):
    text = re.sub(r"http://\S+", "ADDRESS", text)
    text = re.sub(r"/\S+/strongroom-dev-\w+", "DIRECTORY", text)
    text = text.replace("; keys and files may be swapped to disk", "")
    return re.sub(r"in [\d.]+ m?s", "in TIME", text)


def mask_namespace_differences(text):
    """Rewrite output from a machine without user namespaces to match the tutorial's output."""
    text = re.sub(r".*exec: this machine allows no user namespace.*\n", "", text)
    text = text.replace("; `exec` has no /run/secrets", "")
    return text.replace("cat: DIRECTORY/secrets/blog", "cat: /run/secrets")


def test_readme_example_matches_the_tutorial_except_for_shortened_output():
    assert re.search(r"```sh\n.*?```", TUTORIAL, re.DOTALL)[0] in README
    for short, whole in zip(parse_steps(README), parse_steps(TUTORIAL), strict=True):
        assert short.prompt == whole.prompt
        assert short.command == whole.command
        shown, is_shortened, _ = short.output.partition("...\n")
        assert whole.output.startswith(shown) if is_shortened else whole.output == shown


@pytest.mark.parametrize(
    "rights",
    [
        pytest.param(WITHOUT_ROOT, id="ordinary"),
        pytest.param(NO_NAMESPACES, id="container", marks=pytest.mark.needs_root),
    ],
)
def test_example_in_the_help_text_prints_the_password_that_it_stored(
    user, rights, capsys, monkeypatch
):
    examples = set()
    for isatty in (lambda: True, lambda: False):
        monkeypatch.setattr(sys.stdout, "isatty", isatty)
        with suppress(SystemExit):
            main(["--help"])
        examples.add(re.search(r"(?s)  strongroom dev\n(.*?)\n\n", capsys.readouterr().out)[1])
    (example,) = examples
    script = (
        f'{example} >printed; test "$(<printed)" = "$(<$STRONGROOM_DEV/secrets/web/db-password)"'
    )
    code, errors = run_dev(user, script, rights)
    assert code == 0, errors


@pytest.mark.threat("T-128")
@pytest.mark.parametrize(
    "rights",
    [
        pytest.param(WITHOUT_ROOT, id="ordinary"),
        pytest.param(NO_NAMESPACES, id="container", marks=pytest.mark.needs_root),
    ],
)
def test_tutorial_output_matches_what_an_unprivileged_user_sees(user, rights):
    def check(shown, step):
        shown = mask_variable_parts(shown)
        shown = mask_namespace_differences(shown) if rights == NO_NAMESPACES else shown
        assert shown == mask_variable_parts(step.output), step.command

    start, *steps, end = parse_steps(TUTORIAL)
    assert start.command == "strongroom dev"
    (user.home / ".bashrc").write_text("PS1='$ ' PS2=''; set +o emacs; unset HISTFILE\n")
    environment = user.environment
    del environment["STRONGROOM_CONTEXT"]
    first = Terminal(user, *rights, STRONGROOM, "dev", env=environment)
    greeting = first.read_until(FIRST)
    check(greeting, start)
    (directory,) = re.findall(r"STRONGROOM_DEV=(\S+)", greeting)
    second = Terminal(user, *rights, "bash", env=environment)
    second.read_until(SECOND)
    for export in re.findall(r"export .*", greeting):
        second.type(f"{export}\n")
        second.read_until(f"{export}\n")
        second.read_until(SECOND)

    for step in steps:
        terminal = first if step.prompt == FIRST else second
        if step.command:
            terminal.type(f"{step.command}\n")
            terminal.read_until(f"{step.command}\n")
        if not step.command:
            first.read_until(step.output.removesuffix("^C\n"))
            first.type("\x03")
            first.read_until(FIRST)
        elif step.output.startswith("logging in"):
            check(first.read_until(step.output) + step.output, step)
        else:
            check(terminal.read_until(step.prompt), step)

    # As both pages say, services are not isolated from each other here.
    first.type(f"strongroom-agent exec --service blog -- cat {directory}/secrets/web/db-password\n")
    assert first.read_until(FIRST).endswith("correct-horse")
    for terminal in (second, first):
        terminal.type(f"{end.command}\n")
        assert terminal.process.wait(TIMEOUT_S) == 0
        terminal.close()
    assert user.find_leftovers() == []
