#!/usr/bin/env bash
# Get the real applications of tests/systems/applications: a Debian root with WordPress, Redmine and Prosody as
# .tools/applications.tar, and conda-forge's Gitea as .tools/gitea. Nothing is installed on this machine.
# The root is kept for a week in STRONGROOM_TEST_CACHE. Needs root, and Debian: the tests lay it over this machine's /usr.
set -euo pipefail

scripts=$(dirname "$0")
# shellcheck source=tools/packages.sh
. "$scripts/packages.sh"

cache=${STRONGROOM_TEST_CACHE:-build/cache}
max_age_days=7
suite=$(read_os_release VERSION_CODENAME)
packages=wordpress,wordpress-theme-twentytwentythree,apache2,libapache2-mod-php
packages+=,redmine,redmine-mysql,dbconfig-no-thanks,puma
packages+=,prosody,lua-dbi-mysql
options=(--format=tar --variant=minbase --include="$packages" --dpkgopt='path-exclude=/usr/share/man/*'
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*')
# Its name tells what it is made of.
root=$cache/applications-$suite-$(sha256sum <<<"${options[*]}" | cut -c1-12).tar

if [[ $(id -u) != 0 || $(read_os_release ID) != debian ]]; then
    echo "the applications need root on Debian" >&2
    exit 1
fi

if [[ -z $(find "$root" -mtime "-$max_age_days" 2>/dev/null) ]]; then
    echo "making a Debian $suite with $packages" >&2
    work=$(mktemp -d /var/tmp/strongroom-applications.XXXXXX)
    trap 'rm -rf --one-file-system "$work"' EXIT
    chmod 0755 "$work" # apt's unprivileged downloader must get in
    mirror=$("$scripts/debian_mirror.sh")
    # In namespaces of its own, so that what a package starts or mounts ends with it.
    TMPDIR=$work unshare --mount --propagation private --pid --fork --kill-child --mount-proc \
        mmdebstrap --quiet "${options[@]}" "$suite" "$work/root.tar" ${mirror:+"$mirror"}
    mkdir -p "$cache"
    rm -f "${root%-*}"-*
    mv "$work/root.tar" "$root"
fi
mkdir -p .tools
ln -sf "$(realpath "$root")" .tools/applications.tar
"$scripts/setup_conda.sh" gitea gitea=1.25
