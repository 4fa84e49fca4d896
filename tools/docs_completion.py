"""Generates completion scripts for bash, zsh and fish from the command-line parsers.

The scripts complete commands, flags, and the allowed values of flags. If nothing matches, they
complete file names, because values, tokens and keys are read from files.

Names of objects, such as secrets, come from `strongroom completion SHELL --names`. That command
reads the typed words from standard input, and must finish in under a second. Its output is used
literally, without shell expansion.

Sources: bash(1) "Programmable Completion", zshcompsys(1), fish's complete(1).
"""

import argparse
from collections.abc import Iterator

from tools.docs_commands import actions_of, agent_parsers, operator_parsers

BASH = "packaging/completion/strongroom.bash"
ZSH = "packaging/completion/_strongroom"
FISH = "packaging/completion/strongroom.fish"

_HEAD = "# Completion for strongroom and strongroom-agent. Written by `make docs`; do not edit."
_BASH_TAIL = r"""
_strongroom() {
    local path=${COMP_WORDS[0]##*/} previous=${COMP_WORDS[COMP_CWORD-1]} word
    local current=${COMP_WORDS[COMP_CWORD]}
    [[ $previous == = ]] && previous=${COMP_WORDS[COMP_CWORD-2]}
    for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
        [[ -n ${_strongroom_words["$path $word"]+known} ]] && path+=" $word"
    done
    if [[ -n ${_strongroom_choices["$path $previous"]+known} ]]; then
        word=${_strongroom_choices["$path $previous"]}
    else
        word=${_strongroom_words[$path]}
        [[ $previous == --context ]] && word=
        if [[ $previous == --context ||
            $path =~ ^strongroom\ (secret|config|service|node)\  && $current != -* ]]; then
            mapfile -t COMPREPLY < <(printf '%s\0' "${COMP_WORDS[@]:1:COMP_CWORD}" |
                timeout 0.9 "${COMP_WORDS[0]/#\~/$HOME}" completion bash --names 2>/dev/null)
            ((${#COMPREPLY[@]})) && return
        fi
    fi
    COMPREPLY=($(compgen -W "$word" -- "$current"))
}
complete -o default -F _strongroom strongroom strongroom-agent
"""
_ZSH_TAIL = r"""
local path_=${words[1]:t} word
for word in ${words[2,CURRENT-1]}; do
    (( ${+_strongroom_words[$path_ $word]} )) && path_+=" $word"
done
if (( ${+_strongroom_choices[$path_ ${words[CURRENT-1]}]} )); then
    compadd -- ${=_strongroom_choices[$path_ ${words[CURRENT-1]}]}
else
    local -a names_
    [[ $words[CURRENT-1] == --context ]] && _strongroom_words[$path_]=
    if [[ $words[CURRENT-1] == --context ||
        $path_ == "strongroom "(secret|config|service|node)" "* &&
        ( $words[CURRENT] != -* || $words[CURRENT] == *=* ) ]]; then
        names_=(${(f)"$(printf '%s\0' "${(@)words[2,CURRENT]}" |
            timeout 0.9 "${words[1]/#\~/$HOME}" completion zsh --names 2>/dev/null)"})
    fi
    compadd -- ${names_:-${=_strongroom_words[$path_]}} || _files
fi
"""

_FISH_TAIL = r"""
function __strongroom_complete
    set -l words (commandline -opc)
    set -l path (string replace -r '.*/' '' -- $words[1])
    for word in $words[2..-1]
        __strongroom_words "$path $word" >/dev/null; and set path "$path $word"
    end
    __strongroom_choices "$path $words[-1]"; and return
    set -l current (commandline -ct)
    if string match -qr '^strongroom (secret|config|service|node) ' -- $path
        and not string match -qr -- '^-[^=]*$' "$current"
        or string match -q -- --context $words[-1]
        set -l program (string replace -r '^~' $HOME -- $words[1])
        printf '%s\0' $words[2..-1] "$current" |
            command timeout 0.9 $program completion fish --names 2>/dev/null | string match '*'
        # Only by their beginning: fish would make the flag --drop-rollback of the name "d".
        or string match -q -- --context $words[-1]
        or __strongroom_words $path | string match -- "$current*"
        return
    end
    __strongroom_words $path
end
complete -c strongroom -a '(__strongroom_complete)'
complete -c strongroom-agent -a '(__strongroom_complete)'
"""


def bash() -> str:
    """Return the completion for bash 4.2 or later."""
    words, choices = _tables()
    lines = [_HEAD, *_table("declare -gA", words, choices, '["{}"]="{}"')]
    return "\n".join(lines) + _BASH_TAIL


def zsh() -> str:
    """Return the completion for zsh."""
    words, choices = _tables()
    lines = ["#compdef strongroom strongroom-agent", _HEAD]
    lines += _table("local -A", words, choices, '"{}" "{}"')
    return "\n".join(lines) + _ZSH_TAIL


def fish() -> str:
    """Return the completion for fish 3 or later."""
    lines = [_HEAD]
    for name, table in zip(("words", "choices"), _tables(), strict=True):
        lines += [f"function __strongroom_{name}", "    switch $argv[1]"]
        for path, found in table.items():
            lines += [f"        case '{path}'", f"            string split -- ' ' '{found}'"]
        lines += ["        case '*'", "            return 1", "    end", "end"]
    return "\n".join(lines) + _FISH_TAIL


def _table(
    declare: str, words: dict[str, str], choices: dict[str, str], pair: str
) -> Iterator[str]:
    for name, table in (("words", words), ("choices", choices)):
        yield f"{declare} _strongroom_{name}=("
        yield from (f"    {pair.format(path, found)}" for path, found in table.items())
        yield ")"


def _tables() -> tuple[dict[str, str], dict[str, str]]:
    """Return two tables of completion candidates, whose values are space-separated words.

    The first table maps each command to its subcommands and flags. The second maps "COMMAND FLAG"
    to the flag's allowed values.
    """
    words: dict[str, list[str]] = {"strongroom": ["--context", "--version"], "strongroom-agent": []}
    choices: dict[str, str] = {}
    for parser, _summary in (*operator_parsers(), *agent_parsers()):
        words[parser.prog.partition(" ")[0]].append(parser.prog.split()[1])
        _take(parser, parser.prog, words, choices)
    return {path: " ".join(found) for path, found in words.items()}, choices


def _take(
    parser: argparse.ArgumentParser, path: str, words: dict[str, list[str]], choices: dict[str, str]
) -> None:
    words[path] = []
    for action in actions_of(parser):
        if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001  # argparse has no public way to list them
            for name, verb in action.choices.items():
                words[path].append(name)
                _take(verb, f"{path} {name}", words, choices)
            continue
        words[path] += [flag for flag in action.option_strings if flag.startswith("--")]
        for flag in action.option_strings:
            if action.choices is not None:
                choices[f"{path} {flag}"] = " ".join(map(str, action.choices))
