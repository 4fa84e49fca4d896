#!/usr/bin/env bash
# Run parts of tests/parts.mk one after another, also after one has failed: `make test-all`.
#
#   tools/test_all.sh [PART...]     without any, all of them
set -euo pipefail

known=$(sed -nE 's/^part-([a-z-]+):.*/\1/p' tests/parts.mk | xargs)
for part in "$@"; do
    [[ " $known " == *" $part "* ]] || { echo "there is no part $part; the parts are: $known" >&2; exit 2; }
done

. .ci/steps.sh
keep_going=true
for part in ${*:-$known}; do step 7200 "make part-$part"; done
