#!/usr/bin/env bash
# Make build/release-VERSION for each earlier release from the repository's history: the source that was released,
# and a .venv with its wheel and its locked runtime dependencies. Needs `make venv`; does nothing when they are up to date.
#
#   tools/setup_release.sh PYTHON [--newest | VERSION]     if one release is chosen, the others get no .venv
set -euo pipefail

python=${1:-python3}
wanted=${2:-}

say() { printf '%s\n' "$*" >&2; }

set_up_release() { # version, commit, and --newest for the newest
    local release=$1 commit=$2
    local place=build/release-$release
    if [[ ! -e $place/.unpacked-$commit ]]; then
        if ! git rev-parse --git-dir >/dev/null; then
            say "release $release is unpacked from the repository's history; run this in a clone of it"
            exit 1
        fi
        if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
            say "this clone's history does not have release $release (commit ${commit:0:7});" \
                "run: git fetch --unshallow"
            exit 1
        fi
        say "unpacking release $release into $place"
        rm -rf --one-file-system "$place"
        mkdir -p "$place"
        git archive "$commit" | tar -x -C "$place"
        touch "$place/.unpacked-$commit"
    fi
    [[ $wanted && $wanted != "${3:-}" && $wanted != "$release" ]] || install_release "$place"
}

install_release() { # its directory
    local venv=$1/.venv key pip=(.venv/bin/python -m pip --quiet --disable-pip-version-check)
    # The checkout's path is part of the key because a venv does not survive a move.
    key=$({ pwd -P; "$python" -c 'import sys; print(sys.version, sys.base_prefix)'; } | sha256sum | cut -c1-32)
    [[ -e $venv/.strongroom-$key ]] && "$venv/bin/python" -c '' 2>/dev/null && return
    say "making $venv"
    "$python" -m venv --clear --without-pip "$venv"
    "${pip[@]}" wheel --no-deps --no-build-isolation --wheel-dir "$1/dist" "./$1"
    "${pip[@]}" --python "$venv" install --no-compile --require-hashes --no-deps -r "$1/requirements.lock"
    "${pip[@]}" --python "$venv" install --no-compile --no-deps --no-index "$1"/dist/*.whl
    touch "$venv/.strongroom-$key"
}

set_up_release 0.1.0 74c705ccfadee8ec5819b80f80721353dd7b91f4
set_up_release 0.2.0 402e434e6913b7629c9a0a38a86eda8ebb064ba9
set_up_release 0.3.0 6e31c195407fea5c03df11b3284a41810cbf8b58
set_up_release 0.4.0 e9b62155406fae67644c14be587c95f7d95350cc
set_up_release 0.5.0 6f64bc6a7ab8f694348609616e9e5365d4a073de
set_up_release 0.6.0 01b9878f64211c6abd2734a48347ae31c465b79e
set_up_release 0.7.0 64a77e55f5845e2d477518181bd74a368f1eb8f7
set_up_release 0.8.0 3485f0fb1668b59f0858ab8467d582525820e08e --newest
