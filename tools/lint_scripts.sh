#!/usr/bin/env bash
# Check the shell scripts that users run with ShellCheck: the one on PATH, else the distribution's, unpacked into .tools.
set -euo pipefail

tools/unpack_tools.sh --shellcheck-only
program=$(command -v shellcheck || echo .tools/shellcheck/usr/bin/shellcheck)

# The lab's solutions are left out: they are typed line by line.
scripts=()
for file in packaging/small-cluster/* docs/examples/compose/* lab/compose/*.sh tools/*.sh .ci/run packaging/completion/*.bash; do
    # A file that is sourced is checked as a part of the script that defines its variables.
    case $file in */plugin.sh | */hooks.sh | */settings.sh | */volumes.sh | */uninstall.sh | tools/packages.sh | *.py | *.yml) continue ;; esac
    [[ ! -f $file ]] || scripts+=("$file")
done
# SC3013: `test -ef` is in dash and BusyBox, and in POSIX since 2024.
"$program" --external-sources --check-sourced --severity=warning --exclude=SC3013 "${scripts[@]}"
