#!/bin/sh
# Put the best etcd that can be had for the images into OUTPUT. Run by the Dockerfile; installs nothing.
#
#   fetch_etcd.sh OUTPUT [TOOLS [KEYRING]]
#
# TOOLS is the .tools of an offline copy. Packages come from the Debian mirror in apt's sources, and apt checks their
# signatures with KEYRING. The first of these that runs here is taken:
#
#   1. a current 3.5, from TOOLS or else from Debian's forky
#   2. an older 3.5, from TOOLS or else from Debian's trixie
#   3. 3.4 or 3.5, from TOOLS or else the system's own package
#
# Never 3.6, whatever a suite offers one day: earlier images wrote their volumes with 3.4, and etcd cannot skip a minor
# version. Any 3.5 comes before 3.4, because 3.4 cannot open what 3.5 has written.
set -eu

output=$1 tools=${2:-.tools} keyring=${3:-/usr/share/keyrings/debian-archive-keyring.gpg}
# The first 3.5 that `strongroom status` does not call weak: FRESH_PATCH in cluster/engine/etcd_version.py.
fresh_patch=28

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 0755 "$work" # apt's unprivileged downloader must get in

say() { printf '%s\n' "$*" >&2; }

read_version() { # program; prints nothing if it does not run here
    # etcd 3.4 starts on arm64 only with this variable.
    ETCD_UNSUPPORTED_ARCH=arm64 "$1" --version 2>/dev/null | sed -n 's/^etcd Version: \([0-9.]*\).*/\1/p'
}

is_between() { # version, oldest, first that is too new
    [ -n "$1" ] && dpkg --compare-versions "$1" ge "$2" && dpkg --compare-versions "$1" lt "$3"
}

take() { # program, oldest version, origin: ends the script if the program will do
    version=$(read_version "$1")
    is_between "$version" "$2" 3.6 || return 0
    mkdir -p "$(dirname "$output")"
    [ "$1" -ef "$output" ] || install -m 0755 "$1" "$output"
    say "the images get etcd $version, from $3"
    is_between "$version" "3.5.$fresh_patch" 3.6 ||
        say "warning: no etcd from 3.5.$fresh_patch to 3.5.x could be had, so \`strongroom status\` will call this one" \
            "weak; see docs/tutorial/compose.md#images"
    exit 0
}

take_carried() { # oldest version
    for program in "$tools"/etcd-*/usr/bin/etcd; do take "$program" "$1" "the offline copy"; done
}

private_apt() { # directory, arguments: apt-get with package lists of its own
    state=$1
    shift
    apt-get -qq -o Dir::State="$state" -o Dir::State::status=/dev/null -o Dir::Cache="$state" \
        -o Acquire::Languages=none -o Acquire::Retries=2 -o Acquire::http::Timeout=15 "$@"
}

take_package() { # name, oldest version, options that tell apt its sources
    name=$1 oldest=$2 place=$(mktemp -d -p "$work")
    shift 2
    chmod 0755 "$place"
    mkdir -p "$place/lists/partial" "$place/deb"
    chown _apt "$place/deb" 2>/dev/null || true
    if ! { private_apt "$place" "$@" update && (cd "$place/deb" && private_apt "$place" "$@" download etcd-server); }; then
        say "etcd of $name: cannot be downloaded and verified"
        return 0
    fi
    dpkg -x "$place"/deb/etcd-server_*.deb "$place/unpacked"
    take "$place/unpacked/usr/bin/etcd" "$oldest" "the package of $name"
    say "etcd of $name: ${version:-a program that does not run here} is not taken; wanted is $oldest or later, below 3.6"
}

take_suite() { # suite, oldest version
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Created-By: Packages' |
        grep -m 1 -E '/debian/?$') || return 0
    printf 'deb [signed-by=%s] %s %s main\n' "$keyring" "$mirror" "$1" >"$work/$1.list"
    take_package "$1" "$2" -o Dir::Etc::sourcelist="$work/$1.list" -o Dir::Etc::sourceparts=/dev/null
}

take_carried "3.5.$fresh_patch"
take_suite forky "3.5.$fresh_patch"
take_carried 3.5.6
take_suite trixie 3.5.6
take_carried 3.4.22
take_package "this system" 3.4.22
say "there is no etcd 3.4 or 3.5 for the images: build with a network and a Debian as BASE_IMAGE, or run \`make tools\`" \
    "on Debian first"
exit 1
