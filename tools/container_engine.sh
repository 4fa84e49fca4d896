#!/usr/bin/env bash
# Run a command beside a container engine of its own: Debian's docker.io and docker-compose, in a Debian root and in
# mount, network and pid namespaces of their own. Nothing is installed on this machine, and whatever runs or is
# mounted ends with the engine's process 1, however this script ends.
#
#   tools/container_engine.sh COMMAND...
#   ENGINE_SUITE=forky tools/container_engine.sh COMMAND...     the engine of another Debian: 28.5, not 20.10
#   SUITE=sid tools/container_engine.sh COMMAND...              images of another Debian than forky, with its Python
#   ENGINE_SUITE=forky ROOTLESS=yes tools/container_engine.sh COMMAND...     a rootless engine; see below
#
# COMMAND finds `docker`, `docker-compose`, `dockerd`, `power-cut` and `on-host` on its PATH, and in its environment
#   STRONGROOM_ENGINE        rootful or rootless
#   STRONGROOM_ENGINE_ROOT   the engine's root directory, as this machine sees it
#   STRONGROOM_LAB           the build context below that root: the last commit as cloned on Windows, wheels and etcd
#   STRONGROOM_MEMORY        an empty directory in memory, for values and keys
#   BASE_IMAGE               an image made from Debian packages
#   DATABASE_IMAGE           another one, with PostgreSQL
# `docker-compose` runs in STRONGROOM_LAB, or in the directory below it that STRONGROOM_DIRECTORY names.
# `on-host PROGRAM...` runs a program of this checkout or machine there too, as if it were installed beside the engine:
# they share processes, network, /run, /tmp, /srv and /dev/shm. It writes to /var/lib, which is /var/lib/host in the
# engine's root, and reads the rest of this machine. /etc/on-boot in the engine's root runs before each start of it.
# While /etc/containerd-store exists there, a new engine starts with containerd's image store, which has its own images.
# An engine that ends while /run/stop-docker exists renames it to /run/docker-stopped, and starts again, without a
# boot, when that is removed.
#
# A rootless engine and STRONGROOM_LAB belong to an ordinary user. COMMAND then finds only `docker`, and
# `as-user PROGRAM...`, which runs a program of the engine's root as that user, in STRONGROOM_LAB. Both pass on no
# variable but BASE_IMAGE, so the compose files have their defaults.
set -euo pipefail

suite=${SUITE:-forky}
engine_suite=${ENGINE_SUITE:-bookworm}
database_suite=bookworm
kind=rootful
[[ -z ${ROOTLESS:-} ]] || kind=rootless
user=1234 # who owns a rootless engine
cache=${STRONGROOM_TEST_CACHE:-build/cache}
max_age_days=7
lab=/srv/strongroom # as a clone is named: compose takes the project's name from it
# What a container may lock into memory. An engine without CAP_SYS_RESOURCE cannot raise its own limit.
memlock=$(ulimit -Hl)
if [[ $memlock == unlimited ]]; then memlock=-1; else memlock=$((memlock * 1024)); fi

say() { printf '%s\n' "$*" >&2; }

if [[ $(id -u) != 0 ]]; then
    say "a container engine needs root; run: sudo make test-containers"
    exit 1
fi
for program in mmdebstrap nsenter unshare setpriv; do
    command -v "$program" >/dev/null || { say "$program is missing; run: apt-get install -y $program"; exit 1; }
done

cgroups_of() { find /sys/fs/cgroup -depth -type d -path "*/$1*" 2>/dev/null || true; }

remove_cgroups() {
    local directory
    cgroups_of "$1" | while IFS= read -r directory; do rmdir "$directory" 2>/dev/null || true; done
}

clear_leftovers() { # of scripts that were killed: their engines went with them, their directories did not
    local left
    for left in /var/tmp/strongroom-engine.*; do
        [[ -d $left ]] || continue
        if [[ -s $left/owner ]]; then
            ! kill -0 "$(cat "$left/owner")" 2>/dev/null || continue
        elif [[ -n $(find "$left" -maxdepth 0 -mmin -1 2>/dev/null) ]]; then
            continue # not yet marked
        fi
        remove_cgroups "strongroom-${left##*.}"
        rm -rf --one-file-system "$left" "/dev/shm/${left##*/}"
    done
}

clear_leftovers
mkdir -p "$cache"
work=$(mktemp -d /var/tmp/strongroom-engine.XXXXXX)
echo $$ >"$work/owner"
chmod 0755 "$work" # apt's unprivileged downloader must get in
root=$work/root
memory=/dev/shm/${work##*/}
mkdir -m 0700 "$memory"
group=strongroom-${work##*.}
engine=""
pending=()
declare -A roots=()
# A program in namespaces of its own, which goes with all that it has started and mounted.
alone=(unshare --mount --propagation private --pid --fork --kill-child)

start() { # a program that keeps this script from hearing no signal, and that does not outlive it
    setpriv --pdeathsig KILL "$@" &
    pending+=($!)
}

finish() { # the oldest that was started
    local status=0
    wait "${pending[0]}" || status=$?
    pending=("${pending[@]:1}")
    return "$status"
}

end_engine() {
    trap '' INT TERM HUP
    if ((${#pending[@]})); then
        kill -TERM "${pending[@]}" 2>/dev/null || true
        sleep 1
        kill -KILL "${pending[@]}" 2>/dev/null || true
        wait "${pending[@]}" 2>/dev/null || true
    fi
    if [[ -n $engine ]]; then
        # Process 1 of the pid namespace: the kernel ends everything in it, and takes the mounts away.
        kill -KILL "$engine" 2>/dev/null || true
        wait "$engine" 2>/dev/null || true
    fi
    local _
    for _ in {1..20}; do # what was just ended may be there for a moment
        remove_cgroups "$group"
        rm -rf --one-file-system "$memory" "$work" 2>/dev/null || true
        [[ -e $work || -n $(cgroups_of "$group") ]] || break
        sleep 0.5
    done
}
trap end_engine EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

mirror() {
    apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 2>/dev/null |
        grep -m 1 -E '/debian/?$' || true
}

check_valid_until() { # as this machine's apt does: a mirror's index of a suite in the making may be old
    local checks=true
    eval "$(apt-config shell checks Acquire::Check-Valid-Until/b)"
    echo "$checks"
}

debian() { # name, suite, variant, packages: begin to make a Debian root as a tar; it is kept for a week
    local options
    options=(--format=tar --variant="$3" --include="$4" --dpkgopt='path-exclude=/usr/share/man/*'
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*')
    # Its name tells what it is made of.
    roots[$1]=$cache/$1-$2-$(sha256sum <<<"${options[*]}" | cut -c1-12).tar
    [[ -z $(find "${roots[$1]}" -mtime "-$max_age_days" 2>/dev/null) ]] || return 0
    say "making a Debian $2 with $4"
    # shellcheck disable=SC2046 # without a mirror, there must be no argument
    TMPDIR=$work start "${alone[@]}" --mount-proc \
        mmdebstrap --quiet "${options[@]}" --aptopt="Acquire::Check-Valid-Until \"$(check_valid_until)\"" \
        "$2" "$work/$1.tar" $(mirror)
}

keep_roots() { # those that were made
    local name
    while ((${#pending[@]})); do finish; done
    for name in "${!roots[@]}"; do
        [[ -e $work/$name.tar ]] || continue
        rm -f "${roots[$name]%-*}"-*
        mv "$work/$name.tar" "${roots[$name]}"
    done
}

copy_checkout() { # the last commit, as `make test-fresh` does
    if [[ -n $(git status --porcelain --untracked-files=no) ]]; then
        say "note: images are built from the last commit; what is not committed is left out"
    fi
    mkdir -p "$root$lab/.wheels"
    # The hardest case for the build: a clone on Windows from before .gitattributes, with CRLF and without links.
    local windows=(env GIT_INDEX_FILE="$work/index" git --git-dir "$(git rev-parse --absolute-git-dir)"
        -C "$root$lab" --work-tree . -c core.autocrlf=true -c core.symlinks=false)
    "${windows[@]}" read-tree HEAD
    "${windows[@]}" update-index --force-remove .gitattributes
    "${windows[@]}" checkout-index --all
    # These scripts run on the engine's machine, which is no Windows, or in an image of the tests.
    git archive HEAD docs/examples 'lab/compose/any*' packaging/small-cluster tests/harness/containers/database | tar -x -C "$root$lab"
}

fetch_etcd() { # as a build with a network does; the engine has none
    local etcd
    etcd=$cache/image-etcd-$(sha256sum lab/compose/fetch_etcd.sh | cut -c1-12)
    if [[ -z $(find "$etcd" -mtime "-$max_age_days" 2>/dev/null) ]]; then
        start lab/compose/fetch_etcd.sh "$work/etcd"
        finish
        rm -f "$cache"/image-etcd-*
        mv "$work/etcd" "$etcd"
    fi
    install -D "$etcd" "$root$lab/.tools/etcd-forky/usr/bin/etcd"
}

fetch_wheels() { # for the image's Python, whatever this machine's is
    local lock=$work/lock wheels
    local backend='hatchling|packaging|pathspec|pluggy|trove-classifiers'
    local scanner='certifi|charset-normalizer|detect-secrets|requests|urllib3'
    awk -v names="^($backend|$scanner)==" '/^[A-Za-z0-9]/ { keep = $1 ~ names } keep' \
        tools/locks/requirements-dev.lock | cat requirements.lock - >"$lock"
    wheels=$cache/wheels-$suite-$(sha256sum "$lock" | cut -c1-12)
    if [[ ! -d $wheels ]]; then
        say "fetching wheels"
        local machine platform platforms=() python
        machine=$(uname -m)
        python=$(tar -tf "${roots[base]}" | grep -o -E '/bin/python3\.[0-9]+$')
        for platform in manylinux2014 manylinux_2_28 manylinux_2_34; do platforms+=(--platform "${platform}_$machine"); done
        start .venv/bin/python -m pip download --quiet --quiet --disable-pip-version-check --require-hashes --no-deps \
            --only-binary=:all: --implementation cp --python-version "${python#*python}" "${platforms[@]}" \
            --dest "$work/wheels" -r "$lock"
        finish
        rm -rf "$cache/wheels-$suite"*
        mv -T "$work/wheels" "$wheels"
    fi
    cp "$wheels"/*.whl "$root$lab/.wheels/"
}

write_start() { # what process 1 of the engine does: after a power cut it starts again, with empty memory
    cat >"$root/engine.sh" <<'PROGRAM'
boot() {
    mount --rbind /run /host/run
    [[ ! -x /etc/on-boot ]] || /etc/on-boot >>/var/log/on-boot.log 2>&1
}
boot
while :; do
    status=0 places=() store=(--storage-driver overlay2)
    [[ ! -e /etc/containerd-store ]] || store=(--storage-driver overlayfs --feature containerd-snapshotter)
    # By default an engine has addresses for only 31 networks, and each compose project of a test takes one.
    dockerd --host unix:///run/docker.sock --cgroup-parent "/$1" "${store[@]}" \
        --default-address-pool base=172.16.0.0/12,size=24 --userland-proxy=false --log-level warn >>/var/log/dockerd.log 2>&1 || status=$?
    if [[ -e /run/stop-docker ]]; then
        mv /run/stop-docker /run/docker-stopped
        while [[ -e /run/docker-stopped ]]; do sleep 0.1; done
        continue
    fi
    [[ -e /run/power-cut ]] || exit "$status"
    while read -r _ _ _ _ place _; do
        [[ $place != /run* && $place != /host/run* && $place != /var/lib/docker* ]] || places=("$place" "${places[@]}")
    done </proc/self/mountinfo
    umount --lazy "${places[@]}"
    mount -t tmpfs -o mode=0755,nosuid,nodev tmpfs /run
    boot
done
PROGRAM
}

write_rootless_start() { # the user, and what process 1 does for them
    printf '%s\n' root:x:0:0::/root:/bin/bash "user:x:$user:$user::/home/user:/bin/bash" >"$root/etc/passwd"
    printf '%s\n' root:x:0: "user:x:$user:" >"$root/etc/group"
    echo user:100000:65536 | tee "$root/etc/subuid" >"$root/etc/subgid"
    touch "$root"/etc/{hosts,resolv.conf}
    mkdir -p "$root/home/user"
    chown -R "$user:$user" "$root/home/user" "$root$lab"
    cat >"$root/as-user" <<PROGRAM
exec setpriv --reuid $user --regid $user --clear-groups env -i -C $lab PATH=/usr/sbin:/usr/bin HOME=/home/user LANG=C.UTF-8 \\
    XDG_RUNTIME_DIR=/run/user/$user DOCKER_HOST=unix:///run/user/$user/docker.sock "\$@"
PROGRAM
    cat >"$root/engine.sh" <<PROGRAM
install -d -m 0700 -o $user -g $user /run/user/$user
bash /as-user /usr/share/docker.io/contrib/dockerd-rootless.sh --log-level warn >>/var/log/dockerd.log 2>&1
PROGRAM
}

start_engine() {
    # Under nohup, containers would inherit the ignored SIGHUP, which their shells then cannot trap.
    # shellcheck disable=SC2016
    env --default-signal=HUP setpriv --pdeathsig KILL "${alone[@]}" --net --ipc --uts bash -euc '
        root=$1 group=$2
        shift 2
        mount --bind "$root" "$root"
        mount -t proc proc "$root/proc"
        mount --rbind /sys "$root/sys"
        mount --rbind /dev "$root/dev"
        mount -t tmpfs -o mode=0755,nosuid,nodev tmpfs "$root/run"
        mount -t tmpfs -o mode=1777,nosuid,nodev tmpfs "$root/tmp"
        mount --bind -o ro / "$root/host"
        for shared in proc sys dev tmp srv; do mount --rbind "$root/$shared" "$root/host/$shared"; done
        mount --bind "$root/var/lib/host" "$root/host/var/lib"
        for own in "$@"; do
            mkdir -p "$root/host$own"
            mount --bind "$own" "$root/host$own"
        done
        ip link set lo up 2>/dev/null || true
        # Not chroot: `docker exec` enters the root of a mount namespace, which must be a container there.
        cd "$root"
        pivot_root . mnt
        hash -r # programs lie elsewhere in this root
        umount --lazy /mnt
        mount --make-rshared / # as systemd has it
        exec env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash /engine.sh "$group"
    ' engine "$root" "$group" "$PWD" </dev/null >/dev/null 2>&1 &
    engine=$!
}

write_programs() { # commands that act inside the engine's namespaces
    local name network
    for name in docker docker-compose dockerd; do
        network="nsenter --net"
        # Another engine removes a bridge that it finds and does not want.
        [[ $name != dockerd ]] || network="unshare --net nsenter"
        cat >"$work/bin/$name" <<PROGRAM
#!/bin/sh
exec $network --target \$(cat $work/pid) --mount --ipc --uts --pid --root -- \\
    env -i -C "$lab/\${STRONGROOM_DIRECTORY:-.}" PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 \\
    BASE_IMAGE="\${BASE_IMAGE:-}" STRONGROOM_NOSWAP="\${STRONGROOM_NOSWAP-,noswap}" STRONGROOM_MEMLOCK="\${STRONGROOM_MEMLOCK:-$memlock}" \\
    \${COMPOSE_PROJECT_NAME:+"COMPOSE_PROJECT_NAME=\$COMPOSE_PROJECT_NAME"} \${COMPOSE_FILE:+"COMPOSE_FILE=\$COMPOSE_FILE"} \\
    DOCKER_BUILDKIT="\${DOCKER_BUILDKIT:-0}" COMPOSE_DOCKER_CLI_BUILD=0 $name "\$@"
PROGRAM
        chmod 0755 "$work/bin/$name"
    done
}

write_rootless_programs() {
    cat >"$work/bin/as-user" <<PROGRAM
#!/bin/sh
exec nsenter --target \$(cat $work/pid) --net --mount --ipc --uts --pid --root -- \\
    bash /as-user BASE_IMAGE="\${BASE_IMAGE:-}" "\$@"
PROGRAM
    printf '#!/bin/sh\nexec %s docker "$@"\n' "$work/bin/as-user" >"$work/bin/docker"
    chmod 0755 "$work/bin/as-user" "$work/bin/docker"
}

write_on_host() { # the command, its half inside the engine's root, and the engine's clients as its programs see them
    cat >"$work/bin/on-host" <<PROGRAM
#!/bin/sh
exec nsenter --target \$(cat $work/pid) --net --mount --ipc --uts --pid --root -- \\
    /usr/local/bin/on-host env -C "$lab/\${STRONGROOM_DIRECTORY:-.}" "\$@"
PROGRAM
    cat >"$root/usr/local/bin/on-host" <<PROGRAM
#!/bin/bash
exec /usr/sbin/chroot /host env -i PATH=/srv/bin:$PWD/.venv/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/var/lib/home \\
    LANG=C.UTF-8 "\$@"
PROGRAM
    mkdir -m 0700 "$root/var/lib/host/home"
    local name
    for name in docker docker-compose; do
        cat >"$root/srv/bin/$name" <<PROGRAM
#!/bin/sh
exec nsenter --target 1 --mount --root -- env -C "\$PWD" PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root $name "\$@"
PROGRAM
    done
    chmod 0755 "$work/bin/on-host" "$root/usr/local/bin/on-host" "$root"/srv/bin/*
}

write_power_cut() { # a command that ends the engine and every container at once
    cat >"$work/bin/power-cut" <<PROGRAM
#!/bin/sh
exec nsenter --target \$(cat $work/pid) --mount --pid --root -- bash -c 'touch /run/power-cut; kill -KILL -1'
PROGRAM
    chmod 0755 "$work/bin/power-cut"
}

wait_for_engine() {
    local _
    for _ in $(seq 300); do
        if ! kill -0 "$engine" 2>/dev/null; then break; fi
        cat "/proc/$engine/task/$engine/children" >"$work/pid" 2>/dev/null || true
        if [[ -s $work/pid ]] && "$work/bin/docker" info >"$work/info.log" 2>&1; then return 0; fi
        sleep 0.2
    done
    say "the container engine did not start:"
    tail -n 20 "$root/var/log/dockerd.log" "$work/info.log" >&2 || true
    exit 1
}

# The packages of the engine are unpacked, and none of their scripts is run: three names are missing then.
programs=bash,coreutils,mount,docker.io,docker-compose,iptables,iproute2
[[ $engine_suite == bookworm ]] || programs+=,docker-cli,docker-buildx # parts of docker.io until then
# For a rootless engine, and for its user's shell. They are always there, so that one root serves both kinds.
[[ $engine_suite == bookworm ]] || programs+=,rootlesskit,slirp4netns,uidmap,procps,dash,findutils,grep,sed,tar,util-linux
debian engine "$engine_suite" extract "$programs"
# With psql, which the manager's image for a hook would otherwise fetch.
debian base "$suite" minbase python3,python3-venv,ca-certificates,git,nano,procps,postgresql-client
debian database "$database_suite" minbase postgresql
keep_roots
say "unpacking the engine"
mkdir -p "$root"/{proc,sys,dev,run,tmp,mnt,host,var/lib/host,srv/bin,usr/local/bin} "$work/bin"
chmod 0755 "$root"
tar -C "$root" --exclude='./dev/*' -xf "${roots[engine]}"
for name in iptables ip6tables; do ln -sf xtables-nft-multi "$root/usr/sbin/$name"; done
rm -rf "$root/var/run"
ln -s ../run "$root/var/run"
copy_checkout
fetch_etcd
fetch_wheels
if [[ $kind == rootless ]]; then
    write_rootless_programs
    write_rootless_start
else
    write_programs
    write_on_host
    write_power_cut
    write_start
fi
start_engine
wait_for_engine
say "importing the base images"
# python:3.x has no bytecode at all. One package without it shows whether the images add it, and slows no test.
tar --delete --wildcards './usr/lib/python3*/json/__pycache__' <"${roots[base]}" |
    "$work/bin/docker" import - strongroom-base:"$suite" >/dev/null
"$work/bin/docker" import - strongroom-database:"$database_suite" <"${roots[database]}" >/dev/null

export PATH=$work/bin:$PATH BASE_IMAGE=strongroom-base:$suite DATABASE_IMAGE=strongroom-database:$database_suite \
    STRONGROOM_ENGINE=$kind STRONGROOM_ENGINE_ROOT=$root STRONGROOM_LAB=$root$lab STRONGROOM_MEMORY=$memory
start "$@"
finish
