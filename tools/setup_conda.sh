#!/usr/bin/env bash
# Install one of conda-forge's packages into .tools/NAME, with micromamba. Does nothing when it is there.
# Without micromamba it says so and succeeds, except where CI is set: the caller looks whether its program exists.
#
#   tools/setup_conda.sh NAME PACKAGE=VERSION
set -euo pipefail

place=.tools/$1
package=$2
stamp=$place/.strongroom-$package

[[ -e $stamp ]] && exit 0
if ! command -v micromamba >/dev/null; then
    echo "micromamba is not on PATH, so conda-forge's $package cannot be installed" >&2
    [[ -z ${CI:-} ]]
    exit
fi
echo "installing $package into $place" >&2
rm -rf "$place"
micromamba create --quiet --yes --no-pyc --prefix "$PWD/$place" --override-channels --channel conda-forge "$package"
touch "$stamp"
