#!/usr/bin/env bash
# Unpack the programs that the lab and the tests need into .tools, from this distribution's own packages:
# etcd, unless a supported one is on PATH; libfaketime; OpenSSH's client, unless ssh-keygen is on PATH.
#
#   --etcd-only         nothing but etcd, for the lab, which also takes a version that is newer than the tested ones
#   --pip-only          nothing but pip's wheel, for a Python without ensurepip
#   --shellcheck-only   nothing but ShellCheck, unless it is on PATH
#   --other-etcd        on Debian, also the etcd of other releases, for the tests of versions and upgrades
#   --compose           on Debian, also docker compose 2, which slow tests compare .env files with
#   --registry          on Debian, also a container registry, which cosign needs in the slow tests
#   --prometheus        on Debian, also Prometheus, whose promtool judges the alerts
#
# Nothing is installed: etcd's package would start an etcd that is open to every user, and installing needs root.
# A program that cannot be had is reported with the command that installs it, and the script succeeds: the lab then
# runs on SQLite, and the tests that need the program are skipped. Where CI is set, the script fails instead.
set -euo pipefail

scripts=$(dirname "$0")
"$scripts/require_linux.sh"
# shellcheck source=tools/packages.sh
. "$scripts/packages.sh"

tools=.tools
other_etcd_suites=(bookworm trixie)
flags=" $* "
manager=$(find_package_manager)
distribution=$(read_os_release ID)
release=$(read_os_release VERSION_CODENAME)
release=${release:-${distribution:-linux}}
incomplete=false

say() { printf '%s\n' "$*" >&2; }
has_flag() { [[ $flags == *" $1 "* ]]; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 0755 "$work" # apt's unprivileged downloader must get in

unpack() { # directory under .tools, package, and a Debian suite if not this machine's
    local name=$1 package=$2 suite=${3:-}
    [[ ! -d $tools/$name ]] || return 0
    [[ -n $manager && (-z $suite || $distribution == debian) ]] || return 1
    # This machine's sources may name many repositories; one suite of one mirror is quicker to read.
    if [[ -z $suite && $distribution == debian && -n $("$scripts/debian_mirror.sh") ]]; then suite=$release; fi
    say "unpacking $package of ${suite:-$release} into $tools/$name"
    mkdir "$work/$name"
    if ! "fetch_with_$manager" "$package" "$work/$name" "$suite" 2>>"$work/errors"; then
        tail -n 3 "$work/errors" | sed 's/^/  /' >&2
        : >"$work/errors"
        return 1
    fi
    mkdir -p "$tools"
    # Another `make` may have been quicker.
    mv -T "$work/$name" "$tools/$name" 2>/dev/null || [[ -d $tools/$name ]]
}

report_missing() { # what is missing and what follows, next step
    incomplete=true
    say "$1"
    [[ -z ${2:-} ]] || say "  $2"
}

advise_package() { # package
    if [[ -n $manager ]]; then
        echo "to install it, run: $(print_install_command "$manager" "$1")"
    else
        echo "to install it, use this system's package manager"
    fi
}

print_etcd_version() { "$1" --version 2>/dev/null | sed -n 's/^etcd Version: //p' | grep . || echo "(it does not run)"; }

has_etcd() { "$scripts/find_etcd.sh" "$@" >/dev/null; }
has_suitable_etcd() { if has_flag --etcd-only; then has_etcd; else has_etcd --tested; fi; }

provide_etcd() {
    local package=etcd place=$tools/etcd-$release advice on_path
    has_suitable_etcd && return 0
    if on_path=$(command -v etcd); then say "not using $on_path: managers refuse etcd $(print_etcd_version "$on_path")"; fi
    [[ $manager != apt ]] || package=etcd-server
    advice=$(advise_package "$package")
    [[ $manager != apt ]] || advice+=" && sudo systemctl disable --now etcd"
    if unpack "etcd-$release" "$package"; then
        if [[ -e $place/usr/sbin/etcd && ! -e $place/usr/bin/etcd ]]; then # openSUSE's place for it
            mkdir -p "$place/usr/bin"
            ln -s ../sbin/etcd "$place/usr/bin/etcd"
        fi
        has_suitable_etcd && return 0
        advice="managers refuse this distribution's etcd $(print_etcd_version "$place/usr/bin/etcd");"
        advice+=" put a release of etcd 3.5 to 3.7 on PATH, or remove $place to download the package again"
    fi
    if has_etcd; then
        report_missing "no tested etcd: tests that need etcd are skipped" "put a release of etcd 3.5 to 3.7 on PATH"
    else
        report_missing "no etcd: the lab runs with one manager on SQLite, and tests that need etcd are skipped" "$advice"
    fi
}

provide_faketime() { # it is loaded into our own processes, so it must match this machine's C library
    [[ -z $(compgen -G "/usr/lib*/*faketime/libfaketimeMT.so.1" || compgen -G "/usr/lib/*/faketime/*MT.so.1") ]] || return 0
    unpack faketime libfaketime ||
        report_missing "no libfaketime: tests that move the clock are skipped" "$(advise_package libfaketime)"
}

provide_ssh_keygen() {
    local package
    command -v ssh-keygen >/dev/null && return 0
    case $manager in
    apt) package=openssh-client ;;
    zypper) package=openssh-common ;;
    *) package=openssh ;;
    esac
    unpack openssh "$package" ||
        report_missing "no ssh-keygen: tests that sign images are skipped" "$(advise_package "$package")"
}

provide_from_debian() { # directory under .tools, package, suite
    unpack "$@" || report_missing "no $2 of Debian $3: tests that need it are skipped"
}

if has_flag --pip-only; then
    [[ $manager == apt ]] && unpack pip python3-pip-whl && exit
    report_missing "this Python lacks the module ensurepip" "$(advise_package python3-venv)"
    exit 1
fi
if has_flag --shellcheck-only; then
    package=ShellCheck
    [[ $manager != apt && $manager != pacman ]] || package=shellcheck
    command -v shellcheck >/dev/null || unpack shellcheck "$package" ||
        { report_missing "no ShellCheck: the shell scripts were not checked" "$(advise_package "$package")"; exit 1; }
    exit
fi
provide_etcd
if ! has_flag --etcd-only; then
    provide_faketime
    provide_ssh_keygen
fi
if has_flag --other-etcd; then
    for suite in "${other_etcd_suites[@]}"; do provide_from_debian "etcd-$suite" etcd-server "$suite"; done
fi
if has_flag --registry; then provide_from_debian registry docker-registry bookworm; fi
if has_flag --prometheus; then provide_from_debian prometheus prometheus bookworm; fi
if has_flag --compose; then provide_from_debian compose docker-compose trixie; fi

if $incomplete && [[ -n ${CI:-} ]]; then
    say "CI is set, so a missing program is a failure"
    exit 1
fi
