"""Builds the environment and the shell startup files for `strongroom dev`.

The shell reads the user's own startup files first. Those files may set PATH, a context or an alias
that points to a real cluster, so the dev cluster's environment is applied again afterwards. The
prompt gets the prefix `(strongroom dev)`. Bash, zsh and fish also get tab completion.
"""

import os
import pwd
import shlex
import shutil
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import Final

from strongroom.cluster.features.dev.processes import COMMANDS, find_programs
from strongroom.cluster.protocol import dev_paths

PROMPT: Final = "(strongroom dev) "
_DOCKER_VARIABLES: Final = ("DOCKER_HOST", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")

_POSIX: Final = """\
export {variable}={directory}
unset STRONGROOM_CONTEXT
export PATH={programs}:"$PATH"
if [ -n "${{DOCKER_CERT_PATH-}}" ] && [ -f "$DOCKER_CERT_PATH/env.sh" ]; then unset {docker}; fi
unalias {commands} 2>/dev/null
unset -f {commands} 2>/dev/null
_strongroom_prompt() {{
    _strongroom_status=$?
    case "${{PS1-}}" in *{prompt}*) ;; *) PS1={prompt}"${{PS1-}}" ;; esac
    return $_strongroom_status
}}
_strongroom_prompt || true
"""
# Themes set the prompt anew before each command, so bash and zsh also mark it each time.
_BASH: Final = """\
if [ -f ~/.bashrc ]; then . ~/.bashrc; fi
{posix}
if [ -r {completion}/strongroom.bash ]; then . {completion}/strongroom.bash; fi
case "$(declare -p PROMPT_COMMAND 2>/dev/null)" in
    "declare -a"*) PROMPT_COMMAND+=(_strongroom_prompt) ;;
    *) PROMPT_COMMAND="${{PROMPT_COMMAND-}}"$'\\n'_strongroom_prompt; export -n PROMPT_COMMAND ;;
esac
"""
_ZSHENV: Final = """\
{restore}
if [[ -f ${{ZDOTDIR:-$HOME}}/.zshenv ]]; then . "${{ZDOTDIR:-$HOME}}/.zshenv"; fi
if [[ -o interactive ]]; then
    _strongroom_zdotdir=${{ZDOTDIR-}}
    ZDOTDIR={start_files}
else
{posix}
fi
"""
_ZSHRC: Final = """\
if [[ -n $_strongroom_zdotdir ]]; then ZDOTDIR=$_strongroom_zdotdir; else unset ZDOTDIR; fi
if [[ -f ${{ZDOTDIR:-$HOME}}/.zshrc ]]; then . "${{ZDOTDIR:-$HOME}}/.zshrc"; fi
{posix}
precmd_functions+=(_strongroom_prompt)
if [[ -r {completion}/_strongroom ]]; then
    (( $+functions[compdef] )) || {{ autoload -Uz compinit && compinit -i -D }}
    _strongroom() {{ . {completion}/_strongroom }}
    compdef _strongroom {commands}
fi
"""
_FISH: Final = """\
set -gx {variable} {directory}
set -e STRONGROOM_CONTEXT
set -gx PATH {programs} $PATH
if test -n "$DOCKER_CERT_PATH" -a -f "$DOCKER_CERT_PATH/env.sh"; set -e {docker}; end
functions -e {commands}
if test -r {completion}/strongroom.fish; source {completion}/strongroom.fish; end
if not functions -q _strongroom_prompt
    functions -c fish_prompt _strongroom_prompt
    function _strongroom_return; return $argv[1]; end
    function fish_prompt
        set -l before $status
        printf %s {prompt}
        _strongroom_return $before
        _strongroom_prompt
    end
end
"""


def link_programs(directory: Path) -> None:
    """Create a `bin` directory with symbolic links to `strongroom` and `strongroom-agent`.

    This directory goes first on PATH. The installation's own `bin` is unsuitable for that, because
    its `python` would hide the user's.
    """
    installed = find_programs()
    (directory / dev_paths.PROGRAMS).mkdir(mode=0o700)
    for name in COMMANDS:
        # Links, because the tmpfs may be mounted with noexec.
        (directory / dev_paths.PROGRAMS / name).symlink_to(installed / name)


def build_environment(directory: Path) -> dict[str, str]:
    """Return a copy of the environment in which commands use the dev cluster in `directory`."""
    environment = {**os.environ, dev_paths.VARIABLE: str(directory)}
    environment.pop("STRONGROOM_CONTEXT", None)  # the user's choice names a real cluster
    environment.pop(dev_paths.SERVICE_VARIABLE, None)
    path = environment.get("PATH") or os.defpath
    environment["PATH"] = f"{directory / dev_paths.PROGRAMS}:{path}"
    bundle = environment.get("DOCKER_CERT_PATH")
    if bundle and os.access(Path(bundle, "env.sh"), os.F_OK):
        # From `context export --docker`: `docker secret` would reach a real cluster.
        for name in _DOCKER_VARIABLES:
            environment.pop(name, None)
    return environment


def prepare_shell(
    directory: Path, environment: Mapping[str, str]
) -> tuple[list[str], dict[str, str]]:
    """Write startup files for the user's shell, and return its command line and environment."""
    shell = _find_shell(environment)
    start_files = directory / "shell"
    start_files.mkdir(mode=0o700)
    fields = {
        "variable": dev_paths.VARIABLE,
        "directory": shlex.quote(str(directory)),
        "programs": shlex.quote(str(directory / dev_paths.PROGRAMS)),
        "commands": " ".join(COMMANDS),
        "docker": " ".join(_DOCKER_VARIABLES),
        "completion": shlex.quote(str(files("strongroom") / "completion")),
        "prompt": shlex.quote(PROMPT),
    }
    posix = _POSIX.format(**fields)
    match Path(shell).name:
        case "bash":
            rcfile = _write(start_files / "bashrc", _BASH.format(posix=posix, **fields))
            return [shell, "--rcfile", rcfile], dict(environment)
        case "zsh":
            own = environment.get("ZDOTDIR")
            restore = f"ZDOTDIR={shlex.quote(own)}" if own else "unset ZDOTDIR"
            quoted = shlex.quote(str(start_files))
            zshenv = _ZSHENV.format(restore=restore, start_files=quoted, posix=posix)
            _write(start_files / ".zshenv", zshenv)
            _write(start_files / ".zshrc", _ZSHRC.format(posix=posix, **fields))
            return [shell], {**environment, "ZDOTDIR": str(start_files)}
        case "fish":
            return [shell, "--init-command", _FISH.format(**fields)], dict(environment)
        case _:
            own = shlex.quote(environment.get("ENV", ""))
            file = _write(start_files / "env", f"if [ -f {own} ]; then . {own}; fi\n{posix}")
            return [shell], {**environment, "ENV": file}


def _find_shell(environment: Mapping[str, str]) -> str:
    """Return $SHELL, else the account's shell, else /bin/sh."""
    try:
        of_account = pwd.getpwuid(os.geteuid()).pw_shell
    except KeyError:
        of_account = ""
    for shell in (environment.get("SHELL", ""), of_account):
        if Path(shell).name not in {"", "false", "nologin"} and shutil.which(shell):
            return shell
    return "/bin/sh"


def _write(file: Path, content: str) -> str:
    file.write_bytes(os.fsencode(content))
    return str(file)
