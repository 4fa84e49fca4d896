#!/usr/bin/env bash
# Run parts of tests/long.mk one after another, also after one has failed: `make test-all`.
#
#   tools/test_all.sh           those that have not yet passed on this commit; remove build/test-all to run all again
#   tools/test_all.sh PART...   these, whether or not they have passed
set -euo pipefail

known=$(sed -nE 's/^part-([a-z0-9-]+):.*/\1/p' tests/long.mk | xargs)
for part in "$@"; do
    [[ " $known " == *" $part "* ]] || { echo "there is no part $part; the parts are: $known" >&2; exit 2; }
done

describe_subject() { # what is tested: the commit, the changes to it, and the settings that narrow a part
    git rev-parse HEAD || echo "no commit: $RANDOM $$"
    git diff HEAD --binary || true
    git ls-files -z --others --exclude-standard | xargs -0 -r sha256sum || true
    printf '%s\n' "${ARGS:-}" "${EVENTS:-}" "${MINUTES:-}" "${EXAMPLES:-}" "${PYTHON:-}" "$narrowing"
}
find_records() { echo "build/test-all/$(describe_subject 2>/dev/null | sha256sum | cut -c1-16)"; }

narrowing=${PYTEST_ADDOPTS:-}
. .ci/steps.sh
keep_going=true
# shellcheck disable=SC2048 # $known is a list of words
for part in ${*:-$known}; do
    record=$(find_records)/$part
    if (($# == 0)) && read -r seconds tests 2>/dev/null <"$record"; then
        add_result earlier "$seconds" "make part-$part" "$tests"
        continue
    fi
    rm -f "$record"
    began=$SECONDS passed_before=$passed failed_before=$failed
    step 7200 "make part-$part"
    # A part during which a file was edited has tested neither state.
    if ((failed == failed_before)) && [[ $record == "$(find_records)/$part" ]]; then
        mkdir -p "${record%/*}"
        echo "$((SECONDS - began)) $((passed - passed_before))" >"$record"
        [[ -z ${SUDO_UID:-} ]] || tools/keep_ownership.sh true
    fi
done
