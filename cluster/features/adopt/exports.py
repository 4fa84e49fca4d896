"""Parses the `export` commands in the wrapper script of an adopted service. Pure.

`compose adopt` generates that script, but the user may have edited it since.
"""

import re
import shlex
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.adopt.moves import Move, Text, Variable, extract, inserts_of
from strongroom.cluster.features.adopt.project import Tree, environment_of, words_of
from strongroom.cluster.features.imports.patterns import find_embedded

_LITERAL: Final = r"""((?:'[^']*'|"[^"$`\\]*"|[\w@%+=:,./?-])*)"""


def read_export(move: Move, variable: Variable, running: Tree) -> Text | None:
    """Return the text that the wrapper script exports as `variable`.

    The script is taken from `running`, the service's definition with the override file applied. The
    text must consist only of literals and references to the variable's secrets. Returns None if
    there is no such `export` command.
    """
    inserts = list(inserts_of(variable.text))
    rest = "".join(re.escape(move.shell_word((insert,))) + _LITERAL for insert in inserts)
    script = " ".join(words_of(running, "entrypoint") or ())
    found = re.search(rf"export {re.escape(variable.name)}={_LITERAL}{rest}[;\s]", script)
    if found is None:
        return None
    first, *literals = ("".join(shlex.split(quoted)) for quoted in found.groups())
    text: Text = (first,)
    for insert, literal in zip(inserts, literals, strict=True):
        text += (insert, literal)
    return tuple(part for part in text if part != "")


def follow_edits(move: Move, service: Tree, running: Tree) -> Move:
    """Return `move` updated with the user's edits of environment variables.

    An adopted variable is set in two places: the user's compose file and the wrapper script. An
    edit counts only if the user made it in both. An edit that contains a credential is ignored,
    because the text goes into a config, which is not secret.

    `service` is the service's definition in the compose file. `running` is the same definition with
    the override file applied.
    """

    def follow(variable: Variable) -> Variable:
        text = None if variable.setting else read_export(move, variable, running)
        if text is None or extract(text, environment_of(service).get(variable.name) or "") is None:
            return variable
        # The text becomes a config, which must not hold a credential.
        has_value = any(any(find_embedded(part)) for part in text if isinstance(part, str))
        return variable if has_value else replace(variable, text=text)

    return replace(move, variables=tuple(map(follow, move.variables)))
