"""Generates completion scripts for bash, zsh and fish from the command-line parsers.

The scripts complete commands, flags, and the allowed values of flags. If nothing matches, they
complete file names, because values, tokens and keys are read from files. Flags are offered only
after a dash: otherwise the shell would insert their common prefix, `--`, where a value belongs.

Names of objects, such as secrets, come from `strongroom completion SHELL --names`. That command
reads the typed words from standard input, and must finish in under a second. Its output is used
literally, without shell expansion.

Sources: bash(1) "Programmable Completion", zshcompsys(1), fish's complete(1).
"""

import argparse
from collections.abc import Iterator

from strongroom.lab.scenarios import SCENARIOS, TOPICS
from strongroom.lab.tasks.registry import TASKS
from tools.docs_commands import actions_of, agent_parsers, operator_parsers

BASH = "packaging/completion/strongroom.bash"
ZSH = "packaging/completion/_strongroom"
FISH = "packaging/completion/strongroom.fish"

_LAB_NAMES = {
    ("strongroom lab", "scenario"): [scenario.name for scenario in SCENARIOS],
    ("strongroom lab", "only"): [topic.name for topic in TOPICS],
    ("strongroom lab task", "task"): [task.name for task in TASKS],
    ("strongroom lab shell", "service"): ["red", "blue", "twitter"],
}
"""The values that the lab's parsers do not list, by command and argument."""

_HEAD = "# Completion for strongroom and strongroom-agent. Written by `make docs`; do not edit."
_BASH_TAIL = r"""
_strongroom() {
    local path=${COMP_WORDS[0]##*/} previous=${COMP_WORDS[COMP_CWORD-1]} word
    local current=${COMP_WORDS[COMP_CWORD]} program=${COMP_WORDS[0]/#\~/$HOME} hidden='-*'
    [[ $previous == = ]] && previous=${COMP_WORDS[COMP_CWORD-2]}
    [[ $current == = ]] && current=
    [[ $current == -* ]] && hidden='' previous=''
    for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
        [[ -n ${_strongroom_words["$path $word"]+known} ]] && path+=" $word"
    done
    if [[ $previous == --context || $previous == --service ||
        $path =~ ^strongroom\ (secret|config|service|node|team)\  && $current != -* &&
        -z ${_strongroom_choices["$path $previous"]-} ]]; then
        mapfile -t COMPREPLY < <(printf '%s\0' "${COMP_WORDS[@]:1:COMP_CWORD}" |
            timeout 0.9 "${program%-agent}" completion bash --names 2>/dev/null)
        return
    fi
    word=${_strongroom_choices["$path $previous"]-${_strongroom_words[$path]}}
    mapfile -t COMPREPLY < <(compgen -W "$word" -X "$hidden" -- "$current")
}
complete -o default -F _strongroom strongroom strongroom-agent
"""
_ZSH_TAIL = r"""
_strongroom_complete() {
    local path_=${words[1]:t} previous=$words[CURRENT-1] current=$words[CURRENT] word lead
    local program=${words[1]/#\~/$HOME}
    local -a found
    for word in ${words[2,CURRENT-1]}; do
        (( ${+_strongroom_words[$path_ $word]} )) && path_+=" $word"
    done
    [[ $current == --*=* ]] && previous=${current%%=*} lead=$previous= current=${current#*=}
    [[ $current == -* && -z $lead ]] && previous=
    if [[ $previous == --(context|service) ||
        $path_ == "strongroom "(secret|config|service|node|team)" "* && $current != -* &&
        -z ${_strongroom_choices[$path_ $previous]} ]]; then
        found=(${(f)"$(printf '%s\0' "${(@)words[2,CURRENT]}" |
            timeout 0.9 "${program%-agent}" completion zsh --names 2>/dev/null)"})
    else
        found=(${=_strongroom_choices[$path_ $previous]-$_strongroom_words[$path_]})
        [[ $current == -* ]] || found=(${found:#-*})
        found=($lead${^found})
    fi
    compadd -- $found || _files
}
if (( $+CURRENT && $+words )); then
    _strongroom_complete  # Tab has loaded this file from $fpath.
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit -i -D }
    compdef _strongroom_complete strongroom strongroom-agent
fi
"""

_FISH_TAIL = r"""
function __strongroom_complete
    set -l words (commandline -opc)
    set -l path (string replace -r '.*/' '' -- $words[1])
    for word in $words[2..-1]
        __strongroom_words "$path $word" >/dev/null; and set path "$path $word"
    end
    set -l current (commandline -ct)
    set -l previous $words[-1]
    set -l lead (string match -r -- '^--[^=]+=' "$current")
    and set previous (string trim -r -c = -- $lead)
    if string match -qr -- '^-[^=]*$' "$current"
        __strongroom_words $path
    else if set -l choices (__strongroom_choices "$path $previous")
        string join \n -- "$lead"$choices
    else if contains -- $previous --context --service
        or string match -qr '^strongroom (secret|config|service|node|team) ' -- $path
        set -l program (string replace -r '^~' $HOME -- $words[1] |
            string replace -r -- '-agent$' '')
        printf '%s\0' $words[2..-1] "$current" |
            command timeout 0.9 $program completion fish --names 2>/dev/null
    else
        __strongroom_words $path | string match -v -- '-*'
    end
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
    lines += _table("typeset -gA", words, choices, '"{}" "{}"')
    return "\n".join(lines) + _ZSH_TAIL


def fish() -> str:
    """Return the completion for fish 3 or later."""
    lines = [_HEAD]
    for name, table in zip(("words", "choices"), _tables(), strict=True):
        lines += [f"function __strongroom_{name}", "    switch $argv[1]"]
        for path, found in table.items():
            lines += [f"        case '{path}'", f"            printf '%s\\n' {found}".rstrip()]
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

    The first table maps each command to its subcommands, flags and fixed arguments. The second maps
    "COMMAND FLAG" to the flag's allowed values.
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
    values_by_flag: dict[str, list[str]] = {}
    for action in actions_of(parser):
        if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001  # argparse has no public way to list them
            for name, verb in action.choices.items():
                words[path].append(name)
                _take(verb, f"{path} {name}", words, choices)
            continue
        words[path] += [flag for flag in action.option_strings if flag.startswith("--")]
        values = [str(value) for value in action.choices or _LAB_NAMES.get((path, action.dest), ())]
        if not action.option_strings:
            words[path] += values
        elif action.nargs != 0 and action.dest != "context":
            values_by_flag |= dict.fromkeys(action.option_strings, values)
    # An empty entry keeps a subcommand or an exercise from being offered as a flag's value.
    has_arguments = any(not word.startswith("-") for word in words[path])
    for flag, values in values_by_flag.items():
        if values or has_arguments:
            choices[f"{path} {flag}"] = " ".join(values)
