#!/usr/bin/env bash
# Run the README's commands in a minimal Debian that has python3, make and git and nothing else of ours,
# so that a set-up step which only this machine has shows. What is tested is the last commit.
#
#   tools/test_fresh.sh [COMMAND...]     one command instead of the README's
#   AS=user tools/test_fresh.sh          as an ordinary account with a long name, a long TMPDIR and a space in the clone's path
#   AS=container tools/test_fresh.sh     as root with Docker's default capabilities, and without user namespaces
#   SUITE=sid tools/test_fresh.sh        another Debian than forky; it must package Python 3.14 or later
#   WITH_PYTHON=3.15 tools/test_fresh.sh with another Python that this suite packages
#   SUITE=resolute MIRROR="deb ADDRESS resolute main universe" tools/test_fresh.sh
#                                        Ubuntu; this machine needs the package ubuntu-keyring
#
# It all happens in a mount and pid namespace of its own: mounts and processes left over end with it.
set -euo pipefail

"$(dirname "$0")/require_linux.sh"

suite=${SUITE:-forky}
cache=${STRONGROOM_TEST_CACHE:-build/cache}/debian-$suite.tar
max_age_days=7
rights=${AS:-root}

say() { printf '%s\n' "$*" >&2; }

clone=strongroom
temporary=
case $rights in
root) account=root home=/root drop_rights=() ;;
user)
    # The longest name that useradd takes. TMPDIR alone is longer than the 107 bytes of a socket's address.
    account=student-with-a-name-of-32-places
    home=/home/$account clone="my courses/strongroom"
    temporary=$home/.cache/a-directory-for-temporary-files-whose-path-is-too-long-for-a-socket
    drop_rights=(setpriv --reuid "$account" --regid "$account" --init-groups)
    ;;
container)
    kept=-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,+net_bind_service,+net_raw
    kept+=,+sys_chroot,+mknod,+audit_write,+setfcap
    # Docker's seccomp filter refuses user namespaces. Here a chroot does, into a second mount of the root.
    account=root home=/root drop_rights=(chroot /mnt setpriv --bounding-set "$kept")
    ;;
*)
    say "AS is root, user or container, not $rights"
    exit 2
    ;;
esac

if [[ $(id -u) != 0 ]]; then
    say "this test makes a Debian root and needs to be root; run it with sudo"
    exit 1
fi
if ! command -v mmdebstrap >/dev/null; then
    say "this test needs mmdebstrap; run: apt-get install -y mmdebstrap"
    exit 1
fi
if [[ -n $(git status --porcelain --untracked-files=no) ]]; then
    say "note: changes that are not committed are not tested"
fi

root=$(mktemp -d /var/tmp/strongroom-fresh.XXXXXX)
trap 'rm -rf --one-file-system "$root"' EXIT

make_root() {
    if [[ -z $(find "$cache" -mtime "-$max_age_days" 2>/dev/null) ]]; then
        say "making a minimal root of $suite"
        mkdir -p "$(dirname "$cache")"
        local mirror=${MIRROR:-$(tools/debian_mirror.sh)} checks_age=true
        # The root follows this machine's apt, whose mirror may have an old index of Debian's testing suite.
        eval "$(apt-config shell checks_age Acquire::Check-Valid-Until/b)"
        # Its mounts are its own: what runs beside it on this machine cannot keep them busy.
        unshare --mount --propagation private \
            mmdebstrap --quiet --format=tar --variant=minbase --include=apt,python3,make,git,ca-certificates \
            --aptopt="Acquire::Check-Valid-Until \"$checks_age\"" "$suite" "$cache.new" ${mirror:+"$mirror"}
        mv "$cache.new" "$cache"
    fi
    chmod 0755 "$root"
    tar -C "$root" --exclude='./dev/*' -xf "$cache"
}

# How this machine reaches the network is not what is under test: the root gets the same resolver,
# certificate authorities and proxies.
carry_network_settings() {
    cp -L /etc/resolv.conf "$root/etc/resolv.conf"
    printf '127.0.0.1 localhost\n::1 localhost\n' >"$root/etc/hosts"
    apt-config dump | grep -iE '^Acquire::https?::Proxy' >"$root/etc/apt/apt.conf.d/80proxy" || true
    local authorities=(/usr/local/share/ca-certificates/*.crt)
    if [[ -e ${authorities[0]} ]]; then
        cp "${authorities[@]}" "$root/usr/local/share/ca-certificates/"
        chroot "$root" update-ca-certificates >/dev/null 2>&1
    fi
}

environment() { # the assignments that `env -i` gets, one a line
    echo "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    printf '%s\n' "HOME=$home" "USER=$account" LANG=C.UTF-8 PIP_CERT=/etc/ssl/certs/ca-certificates.crt \
        PIP_ROOT_USER_ACTION=ignore STRONGROOM_FRESH_ROOT=yes ${WITH_PYTHON:+"PYTHON=python$WITH_PYTHON"} \
        ${temporary:+"TMPDIR=$temporary"}
    env | grep -iE '^(https?_proxy|no_proxy|all_proxy)=' || true
    env | grep -E '^(CI|PYTEST_ADDOPTS)=' || true
    env | grep -E '^PIP_(DEFAULT_TIMEOUT|RETRIES|TRUSTED_HOST|INDEX_URL|EXTRA_INDEX_URL)=' |
        grep -v 'file:' || true
    local option value
    for option in index-url extra-index-url; do
        value=$(python3 -m pip config get "global.$option" 2>/dev/null || true)
        if [[ $value == http* ]]; then echo "PIP_$(tr a-z- A-Z_ <<<"$option")=$value"; fi
    done
}

readme_commands() { # the commands a reader types in the checkout: in the README's code blocks or backquotes
    grep -oP '(^ *(\$ )?|`)\Kmake (lab|test)(?![\w-])' README.md | awk '!seen[$0]++'
}

enter_root() { # a program and its arguments
    local variables
    mapfile -t variables < <(environment)
    # shellcheck disable=SC2016
    unshare --mount --propagation private --pid --fork --kill-child bash -euc '
        root=$1
        shift
        # Onto itself: what unshares mounts inside changes the propagation of "/", which must be one.
        mount --bind "$root" "$root"
        mount -t proc proc "$root/proc"
        mount --rbind /sys "$root/sys"
        mount --rbind /dev "$root/dev"
        mount -t tmpfs -o mode=0755,nosuid,nodev tmpfs "$root/run"
        # Not chroot, in which the kernel makes no user namespaces.
        cd "$root"
        pivot_root . .
        umount -l .
        cd /
        [[ ${AS:-} != container ]] || mount --rbind / /mnt
        exec env -i "$@" </dev/null
    ' fresh "$root" "${variables[@]}" "$@"
}

run_inside() { # a command of the shell
    say "== $1, as $rights in a fresh root of $suite"
    # The trailing exit keeps bash as process 1, which reaps orphans.
    enter_root "${drop_rights[@]}" bash -c "cd '$home/$clone' && $1; exit \$?"
}

add_python() {
    enter_root DEBIAN_FRONTEND=noninteractive sh -c \
        "apt-get -qq update && apt-get -qq install -y --no-install-recommends python$WITH_PYTHON-venv" >/dev/null
}

make_root
carry_network_settings
[[ -z ${WITH_PYTHON:-} ]] || temporary='' add_python
[[ $account == root ]] || chroot "$root" useradd --create-home --user-group "$account"
git clone --quiet --no-hardlinks "file://$PWD" "$root$home/$clone"
[[ -z $temporary ]] || mkdir -p "$root$temporary"
chroot "$root" chown -R "$account:" "$home"

if [[ $# -gt 0 ]]; then
    run_inside "$*"
    exit
fi
mapfile -t commands < <(readme_commands)
if [[ ${#commands[@]} -ne 2 ]]; then
    say "README.md names ${#commands[@]} of the commands make lab and make test; it must name both"
    exit 1
fi
for command in "${commands[@]}"; do run_inside "$command"; done
