#!/usr/bin/env bash
# Check the workflows of the hosted CI with actionlint: the one on PATH, else conda-forge's build.
set -euo pipefail

program=$(command -v actionlint || true)
if [[ -z $program ]]; then
    tools/setup_conda.sh actionlint actionlint=1.7
    program=.tools/actionlint/bin/actionlint
fi
if [[ ! -x $program ]]; then
    echo "the workflows were not checked: put actionlint or micromamba on PATH" >&2
    exit 1
fi
"$program" .github/workflows/*.yml
