"""Lists the spellings that commands accept, but that help, advice and the guide do not use.

The command reference prints this table, and tests/rules/test_spellings.py compares it with the
parsers.
"""

from typing import Final, NamedTuple


class Spelling(NamedTuple):
    """Two command lines that do the same, without `strongroom`. Capitals are placeholders."""

    usual: str
    other: str


def _of_flag(command: str, usual: str, other: str, value: str = "") -> Spelling:
    return Spelling(f"{command} {usual} {value}".strip(), f"{command} {other} {value}".strip())


SPELLINGS: Final = (
    _of_flag("secret rotate NAME", "--update-canary", "--canary", "N"),
    _of_flag("secret rotate NAME", "--update-parallelism", "--parallelism", "N"),
    _of_flag("secret rotate NAME", "--update-delay", "--delay", "TIME"),
    _of_flag("secret rotate NAME", "--update-monitor", "--monitor", "TIME"),
    _of_flag("secret rotate NAME", "--update-patience", "--patience", "TIME"),
    _of_flag("secret rotate NAME", "--update-failure-action", "--on-failure", "ACTION"),
    _of_flag("secret update NAME", "--hook-rm", "--no-hook"),
    _of_flag("secret update NAME", "--rotate-every-rm", "--no-rotate-every"),
    Spelling("secret label NAME --label-add KEY=VALUE", "secret label NAME KEY=VALUE"),
    _of_flag("secret label NAME", "--label-add", "--add", "KEY=VALUE"),
    _of_flag("secret label NAME", "--label-rm", "--remove", "KEY"),
    Spelling("config label NAME --label-add KEY=VALUE", "config label NAME KEY=VALUE"),
    _of_flag("config label NAME", "--label-add", "--add", "KEY=VALUE"),
    _of_flag("config label NAME", "--label-rm", "--remove", "KEY"),
    _of_flag("service update NAME", "--health-rm", "--health-none"),
    Spelling("service rollback NAME", "service update NAME --rollback"),
    _of_flag("compose adopt", "--format json", "--json"),
    _of_flag("lab", "--auto", "--once"),
    Spelling("node update NAME", "node label NAME"),
    Spelling("node drain NAME", "node update NAME --availability drain"),
    Spelling("node activate NAME", "node update NAME --availability active"),
    _of_flag("node rm NAME", "--yes", "--force"),
    _of_flag("node rm NAME", "--yes", "-f"),
    _of_flag("token create", "--role worker", "--role node"),
    _of_flag("team update NAME", "--member-rm", "--no-member", "NAME"),
    _of_flag("team update NAME", "--group-rm", "--no-group", "NAME"),
    _of_flag("team update NAME", "--grant-rm", "--no-grant", "KEY=VALUE"),
    _of_flag("unlock", "--unlock-key-file", "--key-file", "FILE"),
)
