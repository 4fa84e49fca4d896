"""Tests where suggested commands get the flag that names their cluster."""

import pytest

from strongroom.cluster.client.cluster_flag import ClusterFlag
from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from tests.harness.documentation.named_commands import list_operator_commands, needs_cluster

STAGING = ClusterFlag("staging")


def test_each_command_gets_the_flag_that_its_parser_takes():
    for words, parser in list_operator_commands().items():
        line = " ".join(("strongroom", *words))
        context = " --context staging" if needs_cluster(words) else ""
        assert STAGING.add_to_line(line) == line + context
        # The socket of `audit export` only adds a manager's archives.
        takes_socket = "--admin-socket" in parser._option_string_actions
        socket = " --admin-socket /s" if takes_socket and words != ("audit", "export") else ""
        assert ClusterFlag("staging", "/s").add_to_line(line) == line + (socket or context)


@pytest.mark.parametrize(
    "message",
    [
        "see `strongroom status@`, or (`strongroom node ls@`)",
        "run `strongroom backup export B db | strongroom secret rotate db@`",
        "run `strongroom secret rotate db@ < FILE && strongroom status@`",
        "run `strongroom secret import 'a `b` | c.env' KEY@`; it's `strongroom status@`",
        "run `strongroom service update web@ -- WORDS`",
        "a node says: run 'strongroom service ps web@'",
        "  strongroom key rotate --root@",
        "see `strongroom secret --help`, `strongroom-agent ls` or `journalctl -u strongroom x`",
        "run `strongroom node ls --context=other` or `strongroom node ls --admin-socket`",
        'an admin runs "strongroom operator add ada --again"',
        "the strongroom status is a word",
    ],
)
def test_flag_goes_to_the_end_of_each_command_and_only_once(message):
    flagged = STAGING.add_to_message(message.replace("@", ""))
    assert flagged == message.replace("@", " --context staging")
    assert STAGING.add_to_message(flagged) == flagged


def test_socket_without_a_path_gets_the_given_one_unless_that_is_the_default():
    message = "`strongroom status --admin-socket`, `strongroom unlock`"
    assert ClusterFlag(None, DEFAULT_ADMIN_SOCKET).add_to_message(message) == message
    assert ClusterFlag(None, "/a b").add_to_message(message) == (
        "`strongroom status --admin-socket '/a b'`, `strongroom unlock --admin-socket '/a b'`"
    )
