#!/usr/bin/env bash
# Make build/release-VERSION for the previous release from the repository's history: the source that was released,
# and a .venv with its wheel and its locked runtime dependencies. Needs `make venv`; does nothing when it is up to date.
#
#   tools/setup_release.sh [PYTHON]
set -euo pipefail

release=0.9.0
commit=53abc6e1adfbb0cb3aebaf851eff6279a9507fd6

python=${1:-python3}
place=build/release-$release

say() { printf '%s\n' "$*" >&2; }

unpack_release() {
    [[ -e $place/.unpacked-$commit ]] && return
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
}

install_release() {
    local venv=$place/.venv key pip=(.venv/bin/python -m pip --quiet --disable-pip-version-check)
    # The checkout's path is part of the key because a venv does not survive a move.
    key=$({ pwd -P; "$python" -c 'import sys; print(sys.version, sys.base_prefix)'; } | sha256sum | cut -c1-32)
    [[ -e $venv/.strongroom-$key ]] && "$venv/bin/python" -c '' 2>/dev/null && return
    say "making $venv"
    "$python" -m venv --clear --without-pip "$venv"
    "${pip[@]}" wheel --no-deps --no-build-isolation --wheel-dir "$place/dist" "./$place"
    "${pip[@]}" --python "$venv" install --no-compile --require-hashes --no-deps -r "$place/requirements.lock"
    "${pip[@]}" --python "$venv" install --no-compile --no-deps --no-index "$place"/dist/*.whl
    touch "$venv/.strongroom-$key"
}

unpack_release
install_release
