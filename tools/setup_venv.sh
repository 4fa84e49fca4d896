#!/usr/bin/env bash
# Make .venv from tools/locks/requirements-dev.lock and this checkout. Does nothing when it is up to date.
#
#   tools/setup_venv.sh lab [PYTHON]    what the lab needs
#   tools/setup_venv.sh all [PYTHON]    the tests' and developers' tools too
#
# Without PYTHON, .venv keeps the interpreter that it has. So no target, and no other PATH under sudo, makes it again.
set -euo pipefail

scripts=$(dirname "$0")
"$scripts/require_linux.sh"

scope=$1
venv=.venv
lock=tools/locks/requirements-dev.lock
# Beside the runtime dependencies: the extra `lab`, and what builds this package and raftos.
lab_packages="certifi charset-normalizer detect-secrets requests urllib3"
lab_packages+=" editables hatchling packaging pathspec pluggy setuptools tomlkit trove-classifiers"

say() { printf '%s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }
runs() { "$1" -c "$2" 2>/dev/null; } # Python, code

is_recent='import sys; sys.version_info >= (3, 14) or sys.exit(1)'
is_complete='import ctypes, sqlite3, ssl, venv, zlib'

choose_python() {
    local candidate pinned
    if runs "$venv/bin/python" "$is_recent"; then
        realpath "$venv/bin/python"
        return
    fi
    pinned=python$(<"$scripts/../.python-version")
    # The system's is built with optimisation, and the uids of services can run it; neither is true of pyenv's.
    for candidate in "/usr/bin/$pinned" "$pinned" /usr/bin/python3 python3; do
        # Links are resolved, because one may lead through a home directory.
        runs "$candidate" "$is_recent; $is_complete, ensurepip, os; print(os.path.realpath(sys.executable))" && return
    done
    echo python3
}

check_python() {
    local advice="name another one with PYTHON=/path/to/python"
    command -v "$python" >/dev/null || fail "there is no $python; install Python 3.14 or later, or $advice"
    runs "$python" "$is_recent" ||
        fail "$("$python" --version) is too old: Strongroom needs Python 3.14 or later; see docs/how-to/install.md#get-python, or $advice"
    runs "$python" "$is_complete" ||
        fail "$python was built without one of the modules ctypes, sqlite3, ssl, venv and zlib; $advice"
}

describe_python() { runs "$1" 'import sys; print(sys.version, sys.base_prefix)'; }

create_venv() {
    local wheel
    say "making $venv"
    if runs "$python" 'import ensurepip'; then
        "$python" -m venv --clear "$venv"
        return
    fi
    # Debian and Ubuntu keep ensurepip in a package that python3 does not bring along, and installing it needs root.
    "$scripts/unpack_tools.sh" --pip-only
    wheel=$(compgen -G '.tools/pip/usr/share/python-wheels/pip-*.whl')
    "$python" -m venv --clear --without-pip "$venv"
    PYTHONPATH=$wheel pip_install --no-index --ignore-installed "$wheel"
}

pip_install() { "$venv/bin/python" -m pip --quiet --disable-pip-version-check install --no-compile "$@"; }

print_lab_pins() {
    awk -v names=" $lab_packages $(sed -nE 's/^([a-z0-9-]+)==.*/\1/p' requirements.lock | xargs) " '
        /^[a-z0-9]/ { split($1, pin, "=="); chosen = index(names, " " pin[1] " ") }
        chosen' "$lock"
}

# A stamp lists the installed versions, because uv or pip may replace a package afterwards.
list_installed() { printf '%s\n' "$venv"/lib/*/site-packages/*.dist-info | LC_ALL=C sort; }
is_unchanged_since() { [[ -e $1 && $(<"$1") == "$(list_installed)" ]]; } # stamp

python=${2:-$(choose_python)}
check_python

# The checkout's path is part of the key because a venv does not survive a move.
key=$({
    pwd -P
    describe_python "$python"
    cat "$lock" strongroom/__init__.py
    sed -n '/^\[project.scripts\]/,/^$/p' pyproject.toml
} | sha256sum | cut -c1-32)
stamp=$venv/.strongroom-$key
{ is_unchanged_since "$stamp-all" || is_unchanged_since "$stamp-$scope"; } && runs "$venv/bin/python" '' && exit 0

# pip is missing where an earlier run was interrupted.
if [[ $(describe_python "$venv/bin/python") != "$(describe_python "$python")" ]] ||
    ! runs "$venv/bin/python" 'import pip._internal.cli.main'; then
    create_venv
fi
rm -f "$venv"/.strongroom-*
# An offline copy (make lab ARGS=bundle) carries the wheels: nothing is asked of an index then.
if [[ -d .wheels ]]; then export PIP_NO_INDEX=1 PIP_FIND_LINKS=.wheels; fi
# The locks are complete. Without --no-deps, Debian 12's pip looks for the newest version of a package that another one
# requires with an extra, such as pyjwt[crypto], and then fails because that version has no hash.
if [[ $scope == lab ]]; then
    say "installing the lab's locked dependencies"
    print_lab_pins >"$venv/lab.lock"
    pip_install --require-hashes --no-deps -r "$venv/lab.lock"
else
    say "installing the locked dependencies"
    # argparse-manpage has no wheel. The constraint pins the tools that build it, with their hashes.
    PIP_BUILD_CONSTRAINT=$lock pip_install --require-hashes --no-deps -r "$lock"
    # The lab compiles the few modules that it imports. Tests also run them under uids that cannot write bytecode.
    "$venv/bin/python" -m compileall -qq -j 0 "$venv/lib" || true
fi
pip_install --no-deps --no-build-isolation -e .
list_installed >"$stamp-$scope"
