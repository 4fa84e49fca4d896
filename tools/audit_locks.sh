#!/usr/bin/env bash
# Look up every locked package in the public advisories, with pip-audit. It needs the network.
set -euo pipefail

venv=build/audit-venv
python3 -m venv --clear "$venv"
# Not locked: it only reads the locks, and must follow the services that it asks.
"$venv/bin/python" -m pip --quiet --disable-pip-version-check install pip-audit

status=0
for lock in requirements.lock tools/locks/*.lock {bench,lab}/*/requirements.lock; do
    echo "== $lock"
    "$venv/bin/pip-audit" --strict --disable-pip --require-hashes --requirement "$lock" "$@" || status=1
done
exit "$status"
