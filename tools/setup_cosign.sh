#!/usr/bin/env bash
# Put cosign 3 and a container registry into .tools, for the slow tests of signed images. Does nothing when they
# are there. cosign is the one on PATH, if that is version 3, else conda-forge's build, which needs micromamba.
# Without both, the tests that need it are skipped, which fails them where CI is set.
set -euo pipefail

version=3.0.4
place=.tools/cosign

is_cosign_3() { "$1" version 2>/dev/null | grep -E '^GitVersion: +v?3\.' >/dev/null; }

tools/unpack_tools.sh --registry
is_cosign_3 "$place/bin/cosign" && exit 0

rm -rf "$place"
if is_cosign_3 cosign; then
    mkdir -p "$place/bin"
    ln -s "$(command -v cosign)" "$place/bin/cosign"
elif command -v micromamba >/dev/null; then
    echo "installing cosign $version into $place" >&2
    micromamba create --quiet --yes --prefix "$PWD/$place" --override-channels --channel conda-forge "cosign=$version"
else
    echo "cosign 3 is not on PATH, and micromamba is not there to install it: tests that sign with it cannot run" >&2
fi
