#!/usr/bin/env bash
# Print the etcd that the lab and the tests use: the one on PATH, else one that `make tools` unpacked. A program that
# does not run here, or is too old, is passed over. One that is newer than the tested versions is the last choice.
# Exits with 1 if there is none.
#
#   tools/find_etcd.sh [--tested] [PROGRAM...]
#
#   --tested     only a version that managers accept by default, as the tests need
#   PROGRAM...   choose among these instead
set -euo pipefail

classify() { # prints "tested", "newer" or nothing; tests/unit/tools/test_unpack_tools.py compares it with cluster/engine
    local printed
    printed=$(ETCD_UNSUPPORTED_ARCH=arm64 "$1" --version 2>/dev/null) || return 0
    [[ $printed =~ etcd\ Version:\ ([0-9]+\.[0-9]+)\.([0-9]+) ]] || return 0
    case ${BASH_REMATCH[1]} in
    [0-2].* | 3.[0-3]) ;;
    3.4) ((BASH_REMATCH[2] < 22)) || echo tested ;;
    3.5) ((BASH_REMATCH[2] < 6)) || echo tested ;;
    3.[67]) echo tested ;;
    *) echo newer ;;
    esac
}

kinds=(tested newer)
if [[ ${1:-} == --tested ]]; then
    kinds=(tested)
    shift
fi
# openSUSE installs etcd into /usr/sbin, which is not on an ordinary account's PATH.
(($#)) || set -- "$(PATH=$PATH:/usr/sbin command -v etcd || true)" "$PWD"/.tools/etcd-*/usr/bin/etcd
for kind in "${kinds[@]}"; do
    for program in "$@"; do
        if [[ $(classify "$program") == "$kind" ]]; then
            echo "$program"
            exit 0
        fi
    done
done
exit 1
