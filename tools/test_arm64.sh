#!/usr/bin/env bash
# Run Strongroom on arm64, under qemu-user: install it from the lock in a Debian root, and as an ordinary account
# deliver a secret to a file and to a program of `exec`. qemu-user has no seccomp, so isolation is not tested.
#
#   tools/test_arm64.sh
#   QEMU_SUITE=bookworm QEMU_PACKAGE=qemu-user-static tools/test_arm64.sh     an older qemu
#
# Nothing is installed on this machine. qemu is registered with binfmt_misc only in a user namespace of its own, which
# needs Linux 6.7.
set -euo pipefail

scripts=$(dirname "$0")
"$scripts/require_linux.sh"
# shellcheck source=tools/packages.sh
. "$scripts/packages.sh"

suite=forky
python_version=3.14
programs=bash,dash,coreutils,python3,python3-venv,libstdc++6
qemu_suite=${QEMU_SUITE:-trixie}
cache=${STRONGROOM_TEST_CACHE:-build/cache}
max_age_days=7
# As in the binfmt.d file of qemu's package: the start of an ELF file for aarch64.
magic='\x7f\x45\x4c\x46\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'

say() { printf '%s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }
is_cached() { [[ -n $(find "$1" -maxdepth 0 -mtime "-$max_age_days" 2>/dev/null) ]]; }

if [[ $(uname -m) == aarch64 ]]; then
    say "this machine is arm64, so the other tests need no emulation"
    exit 0
fi
[[ $(id -u) == 0 ]] || fail "this test makes a Debian root and needs to be root; run it with sudo"
command -v mmdebstrap >/dev/null || fail "this test needs mmdebstrap; run: apt-get install -y mmdebstrap"

mkdir -p "$cache"
work=$(mktemp -d /var/tmp/strongroom-arm64.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 0755 "$work" # apt's unprivileged downloader must get in
root=$work/root
qemu=$cache/qemu-aarch64-$qemu_suite

make_root() { # its packages are only unpacked, so no program of them has to run
    local archive mirror checks_age=true
    archive=$cache/arm64-$suite-$(sha256sum <<<"$programs" | cut -c1-12).tar
    if ! is_cached "$archive"; then
        say "making an arm64 root of $suite"
        mirror=$("$scripts/debian_mirror.sh")
        eval "$(apt-config shell checks_age Acquire::Check-Valid-Until/b)"
        unshare --mount --propagation private \
            mmdebstrap --quiet --format=tar --variant=extract --arch=arm64 --skip=check/qemu --include="$programs" \
            --aptopt="Acquire::Check-Valid-Until \"$checks_age\"" "$suite" "$work/root.tar" ${mirror:+"$mirror"}
        mv "$work/root.tar" "$archive"
    fi
    mkdir -p "$root"/{dev,proc,srv,tmp} "$work/binfmt"
    tar -C "$root" --exclude='./dev/*' -xf "$archive"
    echo 'learner:x:1000:1000::/srv:/bin/sh' >"$root/etc/passwd"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    # Debian's pip opens this file even without an index, and only a package's script would write it.
    install -D -m 0644 {,"$root"}/etc/ssl/certs/ca-certificates.crt
}

fetch_qemu() {
    is_cached "$qemu" && return
    say "unpacking qemu-user of $qemu_suite"
    fetch_with_apt "${QEMU_PACKAGE:-qemu-user}" "$work/qemu" "$qemu_suite" || fail "no qemu: $(cat "$work/errors")"
    install "$(find "$work/qemu/usr/bin" -type f -regex '.*/qemu-aarch64\(-static\)?')" "$qemu"
}

fetch_wheels() { # the root has no network
    local wheels
    wheels=$cache/arm64-wheels-$(sha256sum requirements.lock | cut -c1-12)
    if [[ ! -d $wheels ]]; then
        say "fetching wheels for arm64"
        .venv/bin/python -m pip download --quiet --quiet --disable-pip-version-check --require-hashes --no-deps \
            --only-binary=:all: --implementation cp --python-version "$python_version" \
            --platform={manylinux2014,manylinux_2_28,manylinux_2_34}_aarch64 --dest "$work/wheels" -r requirements.lock
        rm -rf "$cache"/arm64-wheels-*
        mv -T "$work/wheels" "$wheels"
    fi
    cp -r "$wheels" "$root/srv/wheels"
    cp requirements.lock "$root/srv/"
    .venv/bin/python -m hatchling build --target wheel --directory "$root/srv/dist" >/dev/null
}

emulate() { # commands for the shell of the account, in its home directory /srv
    # shellcheck disable=SC2016  # the inner shell expands them
    unshare --map-root-user --mount --net --pid --fork --kill-child bash -euc '
        work=$1 root=$1/root registration=$2 commands=$3
        mount -t binfmt_misc binfmt_misc "$work/binfmt" || { echo "this test needs Linux 6.7 or later" >&2; exit 1; }
        printf %s "$registration" >"$work/binfmt/register"
        mount -t proc proc "$root/proc"
        mount --rbind /dev "$root/dev"
        mount -t tmpfs -o mode=1777,nosuid,nodev tmpfs "$root/dev/shm"
        ip link set lo up
        # The trailing exit keeps bash as process 1, which reaps orphans.
        unshare --map-user=1000 --map-group=1000 --root="$root" --wd=/srv \
            /usr/bin/env -i PATH=/srv/venv/bin:/usr/bin:/bin HOME=/srv LANG=C.UTF-8 sh -ec "$commands"
        exit
    ' arm64 "$work" ":aarch64:M::$magic:$mask:$(realpath "$qemu"):F" "$1" </dev/null
}

compile_natively() { # only saves time, and only if this machine's Python has the root's version
    .venv/bin/python -m compileall -qq -s "$root" -p / "$root$1" || true
}

make_root
fetch_qemu
fetch_wheels
"$qemu" --version | sed -n 1p >&2

say "== the installation from the lock"
compile_natively "/usr/lib/python$python_version"
emulate 'python3 -m venv --without-pip venv'
packages=/srv/venv/lib/python$python_version/site-packages
.venv/bin/python -m zipfile --extract "$root"/usr/share/python-wheels/pip-*.whl "$root$packages"
compile_natively "$packages"
emulate '
    install="python -m pip install --quiet --disable-pip-version-check --no-compile --no-index"
    $install --require-hashes --find-links wheels -r requirements.lock
    $install dist/strongroom-*.whl'
compile_natively "$packages"
# `dev` keeps its store in SQLite, so it would not load the client of etcd.
emulate 'python -c "import strongroom.agent.main, strongroom.cluster.manager.process, strongroom.cluster.engine.etcd"'

say "== a secret to a file, and to a program of exec"
{ printf '\0\377\n'; head -c 4096 /dev/urandom; } >"$root/srv/value"
cat >"$root/srv/session.sh" <<'SESSION'
file=$STRONGROOM_DEV/secrets/web/db
strongroom secret create db value
strongroom service create web --secret db
cp "$file" from-file
stat -f -c %T "$file" >file-system
strongroom-agent exec --service web -- strongroom-agent get db >from-exec
strongroom-agent exec --service web -- python -c 'import sysconfig; print(sysconfig.get_config_var("MULTIARCH"))' >built-for
SESSION
emulate 'strongroom dev --quiet -- sh -e session.sh'

cd "$root/srv"
cmp value from-file
cmp value from-exec
[[ $(<file-system) == tmpfs ]] || fail "the file was on $(<file-system), not on a tmpfs"
[[ $(<built-for) == aarch64-linux-gnu ]] || fail "the Python that ran was built for $(<built-for), not for aarch64"
say "arm64: the file and the program had the secret's bytes"
