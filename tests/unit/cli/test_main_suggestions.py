"""Tests the "did you mean" suggestions of `strongroom` and `strongroom-agent` for unknown commands
and flags.
"""

import re

import pytest

from strongroom.agent.cli.main import main as agent_main
from strongroom.cluster.protocol.suggestions import suggest_command, suggest_flags
from tools.docs_commands import agent_parsers, leaves, operator_parsers

ADDING = ("--add-{}", "--{}-add", "--with-{}", "--enable-{}", "--append-{}", "--add-{}s")
REMOVING = (
    *("--remove-{}", "--{}-remove", "--rm-{}", "--{}-rm", "--no-{}", "--delete-{}", "--{}-del"),
    *("--drop-{}", "--without-{}", "--un{}", "--remove-{}s", "--{}_rm", "--remov-{}"),
)
UNCLEAR = ("--{}rm", "--{}-rn", "--erase-{}", "--{}-purge", "--de{}")
"""Misspelt removal flags that are too unclear to require a suggestion."""
REMOVAL = re.compile(r"--(?:no|remove|drop)-(.+)|--(.+)-(?:rm|none)")


@pytest.fixture(scope="module")
def commands():
    parsers = (*operator_parsers(), *agent_parsers())
    return {
        leaf.prog: [flag for action in leaf._actions for flag in action.option_strings]
        for pair in parsers
        for leaf, _ in leaves(*pair)
    }


@pytest.fixture
def refusal(run, capsys):
    def refuse(line):
        program, *words = line.split(" ")
        if program == "strongroom":
            done = run(*words)
            assert done.code == 2
            return done.err
        with pytest.raises(SystemExit, match="2"):
            agent_main(words)
        return capsys.readouterr().err

    return refuse


def extract_noun(flag):
    found = REMOVAL.fullmatch(flag)
    return found[1] or found[2] if found else flag.removeprefix("--").removesuffix("-add")


def suggest_for_spellings(patterns, flag, known):
    guesses = (pattern.format(extract_noun(flag)) for pattern in patterns)
    return {typed: suggest_flags(typed, known) for typed in guesses if typed not in known}


def test_flag_suggestions_never_confuse_adding_with_removing(commands):
    distinct = {flag: known for known in commands.values() for flag in known if flag[1] == "-"}
    pairs = [*distinct.items()]
    pairs += [(flag, known) for known in commands.values() for flag in known if REMOVAL.match(flag)]
    assert len(pairs) > 200
    for flag, known in pairs:
        for typed, found in suggest_for_spellings(REMOVING + UNCLEAR, flag, known).items():
            assert len(found) > 1 or all(map(REMOVAL.fullmatch, found)), (typed, found)
        for typed, found in suggest_for_spellings(ADDING, flag, known).items():
            assert not any(map(REMOVAL.fullmatch, found)), (typed, found)


def test_misspelt_add_or_remove_flag_gets_the_correct_spelling_as_a_suggestion(commands):
    for known in commands.values():
        for flag in known:
            if REMOVAL.fullmatch(flag) or (flag.endswith("-add") and flag != "--add"):
                patterns = ADDING if flag.endswith("-add") else REMOVING
                for typed, found in suggest_for_spellings(patterns, flag, known).items():
                    assert found == [flag], typed


def test_suggested_subcommand_is_never_the_opposite_of_what_the_user_entered(commands):
    verbs = {word for command in commands for word in command.split()[1:]}
    for verb in verbs:
        for typed in {f"un{verb}", f"de{verb}", f"no-{verb}", verb.removeprefix("un")} - verbs:
            assert verb not in suggest_command(typed, verbs), typed


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ("service update web --remove-secret x", "; did you mean `--secret-rm`?"),
        ("service update web --add-secret x", "; did you mean `--secret-add`?"),
        ("service update web --secrets x", "has --secret, --secret-add and --secret-rm;"),
        ("service create web --secret-add x", "; did you mean `--secret`?"),
        ("service create web --secret-rm x", "--secret-rm; see"),
        ("service create web --rm", "--rm; see"),
        ("team update shop --rm-member alice", "; did you mean `--member-rm`?"),
        ("rollout resume web --yes", "--yes; see"),
        ("backup lost --yes", "--yes; see"),
        ("backup lost --all", "--all; see"),
        ("setup --detach", "--detach; see"),
        ("lab --nopage", "; did you mean `--no-page`?"),
        ("setup --remote", "--remote; see"),
        ("secret create db --gen", "; did you mean `--generate`?"),
        ("key unlock add k --out x", "`--output`? See `strongroom key unlock add --help`"),
        ("node deactivate n1", "unknown command; see"),
        ("lock", "unknown command; see"),
        (
            "secret update db --label-add a=b",
            "`strongroom secret label NAME --label-add KEY=VALUE`",
        ),
        ("secret ls -o json", "did you mean `--format`?"),
        ("node uncordon n1", "did you mean `activate`?"),
        ("node promote n1", "`strongroom token create --role manager`"),
        ("rollout cancel r1", "`strongroom rollout pause ROLLOUT`"),
        ("team update blue --revoke a=b", "--grant-rm KEY=VALUE"),
        ("login", "`strongroom operator login`"),
        ("exec web", "`strongroom-agent exec --service NAME -- CMD`"),
        ("kv get db", "secrets.md#read-a-value"),
        ("kv put db", "`strongroom secret create NAME`"),
        ("operator unseal", "`strongroom unlock`"),
        ("service create --name web", "`strongroom service create NAME`"),
    ],
)
def test_unknown_command_or_flag_gets_a_suggestion_or_a_pointer_to_help(refusal, typed, message):
    assert message in refusal(f"strongroom {typed}")


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ("get db --new-line", "--new-line; see `strongroom-agent get --help`"),
        ("get db --no-newline", "--no-newline; see"),
        ("get db --sockte x", "did you mean `--socket`?"),
        ("exec --service web ls -l", "put -- before the program"),
        ("run --service web", "`strongroom-agent exec --service NAME -- CMD`"),
        ("secret ls", "`strongroom secret --help`"),
        ("unjoin", "unknown command; see"),
    ],
)
def test_unknown_agent_command_or_flag_gets_a_suggestion_or_a_pointer_to_help(
    refusal, typed, message
):
    assert message in refusal(f"strongroom-agent {typed}")


@pytest.mark.parametrize(
    "typed",
    [
        "strongroom -canary4711",
        "strongroom kv put db password=canary",
        "strongroom secret create db - canary",
        "strongroom secret create db -canary",
        "strongroom secret create db --Canary4711",
        "strongroom secret create db --value canary",
        "strongroom secret create db --detach=canary",
        "strongroom secret create db --format canary",
        "strongroom secret create db -qcanary",
        "strongroom-agent get db -canary",
        "strongroom-agent get db --newline=canary",
    ],
)
def test_usage_error_does_not_echo_an_argument_that_may_be_a_secret(refusal, typed):
    assert "anary" not in refusal(typed)
