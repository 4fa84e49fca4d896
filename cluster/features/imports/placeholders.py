"""Recognises text that stands for a value, such as `op://shop/db/password` or `{{ password }}`.

People write files for a tool that replaces such text. An import does not replace it, so the
placeholder would become the password. In `.env` and YAML, single quotes say that the text is the
value.

A generated password may contain `$`, braces and parentheses. So only complete forms match, with a
name of several characters. This module does no I/O.
"""

import re
from codecs import BOM_UTF8
from typing import Final

from strongroom.cluster.features.imports.entries import Entry

_PLACEHOLDER: Final = re.compile(
    rb"""
    # as the whole value
      (?: null | Null | NULL | ~
        | \$\(.+\) | `[\w./-]++[ ].+`                      # a shell's command
        | \$[A-Z]{3,}+ | \$[A-Z][A-Z0-9]*+_[A-Z0-9_]++     # a variable, as for envsubst
        | \$\{[\w.-]++\}                                   # or for Spring and Terraform
        | \{\{.+\}\} | <%=.+%>                             # a template, as in Helm or Rails
        | <path:[^>]++> | %env\([\w:]++\)%                 # Argo CD, Symfony
      ) \s*+\Z
    # at its start: a reference to 1Password, or for vals, Bank-Vaults or Azure
    | op:// | ref\+\w++:// | vault:[\w./-]++\# | @Microsoft\.KeyVault\(
    # anywhere in its first line
    | .*? (?: \$\( (?: [\w./<-]++[ ] | [A-Z_]{4,}+\) | [a-z_]{3,}+\) )
            | \$\{ (?: [A-Z_][A-Z0-9_]{2,}+ | [a-z_][a-z_.]{3,}+ ) (?: \} | :[^${}\n]*+\} )
            | \{\{ (?: -?[ ][\w.] | \.?[A-Za-z_][\w.]{2,}+\}\} ) )
    """,
    re.VERBOSE,
)


def begins_with_placeholder(value: bytes) -> bool:
    """Return whether the first line of `value` has text that another tool would replace."""
    return bool(_PLACEHOLDER.match(value))


def is_placeholder(value: bytes) -> bool:
    """Return whether `value` is one line with text that another tool would replace.

    Several lines do not count, because a whole script or configuration file may have such syntax.
    """
    line = value.removeprefix(BOM_UTF8).strip()
    return b"\n" not in line and begins_with_placeholder(line)


def explain_placeholder(entry: Entry) -> str:
    """Return why `entry` must not be stored if it is a placeholder, or else ""."""
    if not entry.is_placeholder:
        return ""
    # For a directory, --raw would also leave the final line break in every other value.
    way_on = (
        "store this file with `strongroom secret create NAME FILE` or `strongroom secret rotate "
        "NAME FILE`, and import again"
        if entry.is_file
        else "add --raw, or in .env or YAML put it in single quotes"
    )
    # One text for all forms: to name the form would show a part of the value, or all of it.
    return (
        f"{entry.key} looks like another tool's placeholder, and not like the secret itself; write "
        f"the value that it stands for, or if it is the value, {way_on}; see "
        "docs/how-to/imports.md#placeholders"
    )
