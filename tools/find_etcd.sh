#!/usr/bin/env bash
# Print the etcd that the lab and the tests use: the one on PATH, else one that `make tools` unpacked. A program that
# does not run here, or whose version managers refuse, is passed over. Exits with 1 if there is none.
#
#   tools/find_etcd.sh PROGRAM...     choose among these instead
set -euo pipefail

is_supported() { # the versions of cluster/engine; tests/unit/tools/test_unpack_tools.py compares the two
    local printed
    printed=$(ETCD_UNSUPPORTED_ARCH=arm64 "$1" --version 2>/dev/null) || return 1
    [[ $printed =~ etcd\ Version:\ 3\.([0-9]+)\.([0-9]+) ]] || return 1
    case ${BASH_REMATCH[1]} in
    4) ((BASH_REMATCH[2] >= 22)) ;;
    5) ((BASH_REMATCH[2] >= 6)) ;;
    6) true ;;
    *) false ;;
    esac
}

# openSUSE installs etcd into /usr/sbin, which is not on an ordinary account's PATH.
(($#)) || set -- "$(PATH=$PATH:/usr/sbin command -v etcd || true)" "$PWD"/.tools/etcd-*/usr/bin/etcd
for program in "$@"; do
    if is_supported "$program"; then
        echo "$program"
        exit 0
    fi
done
exit 1
