#!/usr/bin/env bash
# Put cosign 3 and a container registry into .tools, for the slow tests of signed images. Does nothing when they
# are there. cosign is the one on PATH, if that is version 3, else conda-forge's build, which needs micromamba.
# Without both, the tests that need it are skipped, and where CI is set this script fails.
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
else
    tools/setup_conda.sh cosign "cosign=$version"
fi
