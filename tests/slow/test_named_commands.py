"""Every command quoted in the product's messages, web pages and scripts is valid syntax."""

import re
from pathlib import Path

import pytest

from tests.harness.documentation.named_commands import HOLE, CommandChecker, list_shipped_files

ROOT = Path(__file__).parents[2]
NO_COMMANDS = (
    r"strongroom (node envelope|root key|manager join|backup|seal file slot) \d",  # format labels
    r"strongroom (lab\(\?: \()?\[\^",  # regular expressions
    r"\S+ strongroom\.\S+\.main.*",  # a program and its module
    r"strongroom compose (up -d|down --volumes).*",  # Docker's
    rf"strongroom lab class join {HOLE}",  # "...", for the line that the trainer shows
    rf"strongroom-agent join {HOLE} --name .*",  # a variable holds every --manager
)


@pytest.fixture(scope="module")
def commands():
    return CommandChecker()


def test_every_command_quoted_in_the_product_parses(commands):
    named = [command for file in list_shipped_files(ROOT) for command in commands.find(file)]
    refused = [
        f"{command.place}: {line}: {reason}"
        for command in named
        if not re.fullmatch("|".join(NO_COMMANDS), line := " ".join(command.words))
        and (reason := commands.check(command))
    ]
    assert len(named) > 1000
    assert not refused, "\n".join(refused)


@pytest.mark.parametrize(
    ("suffix", "text", "right", "wrong"),
    [
        (".py", 'fail(f"see `strongroom secret rm {name} ?`")', "--drop-rollback", "--force"),
        (".py", 'fail("run `strongroom secret " f"? {name}`")', "rotate", "renew"),
        (".py", 'fail(f"run `strongroom {kind} label {name} ?`")', "--label-rm a", "--rm a"),
        (".py", 'fail(f"run `strongroom service update {name} --{kind}-? x`")', "rm", "del"),
        (".py", 'fail(f"run `strongroom token create --ttl 1h?`")', " --role worker", ""),
        (".py", 'fail("run `strongroom token create --role ?`")', "worker", "agent"),
        (".py", 'fail("see `backup lost ?`")', "--rotate", "--renew"),
        (".py", 'say(f"  strongroom-agent exec ? {name} -- sh")', "--service", "--name"),
        (".py", 'commands.show(["node", "trust", name, "?", file])', "--output", "--file"),
        (".html", '{{ ui.run(command("node", "evict", name, "?")) }}', "--rotate", "--now"),
        (".html", "<p>See <code>strongroom node ?</code></p>", "exposure", "exposed"),
        (".sh", 'if strongroom unlock \\\n  ? "$key" >/dev/null; then', "--key-file", "--key"),
        (".toml", 'text = "Type `strongroom secret where db ?`."', "--version 2", "2"),
    ],
)
def test_checker_finds_an_invalid_command_in_each_kind_of_source_file(
    commands, tmp_path, suffix, text, right, wrong
):
    file = tmp_path / f"message{suffix}"
    for word in (right, wrong):
        file.write_text(text.replace("?", word))
        (named,) = commands.find(file)
        assert bool(commands.check(named)) is (word == wrong), named
