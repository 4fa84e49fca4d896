#!/usr/bin/env bash
# Run tests on the newest versions of the dependencies, without the lock and without the caps in pyproject.toml.
# `pip install` ignores the lock, so users meet a new version before the other tests do.
#
#   tools/test_newest_dependencies.sh PYTEST_ARGUMENT...
set -euo pipefail

venv=build/newest-venv
pip=(.venv/bin/python -m pip --python "$venv" --disable-pip-version-check)

.venv/bin/python -m venv --clear --without-pip "$venv"
.venv/bin/python - >"$venv/requirements.txt" <<'PYTHON'
import tomllib

from packaging.requirements import Requirement

with open("pyproject.toml", "rb") as file:
    for dependency in tomllib.load(file)["project"]["dependencies"]:
        print(Requirement(dependency).name)
PYTHON
# The test tools stay at their locked versions, so that a failure points to the product.
grep -oE '^(hypothesis|pytest[a-z-]*)==\S+' tools/locks/requirements-dev.lock >>"$venv/requirements.txt"
"${pip[@]}" install --quiet --no-compile -r "$venv/requirements.txt"
"${pip[@]}" install --quiet --no-deps -e .
"${pip[@]}" list --format freeze
"$venv/bin/python" -m pytest "$@"
