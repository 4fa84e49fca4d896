#!/usr/bin/env bash
# Make what the benchmark compares with: build/peers-venv from bench/peers/requirements.lock, and, where
# mmdebstrap is, a Debian root with a container engine in build/cache. With "clients", not the latter: tests run
# the former as well, and the identity provider in build/provider and the file watchers in build/readers, which need
# npm. Does nothing when they are there. Nothing of them is part of the project.
set -euo pipefail

venv=build/peers-venv
lock=bench/peers/requirements.lock
root=build/cache/peers-bookworm.tar
mkdir -p build/cache

key=$({ pwd -P; .venv/bin/python -c 'import sys; print(sys.version)'; cat "$lock"; } | sha256sum | cut -c1-32)
stamp=$venv/.strongroom-$key
if [[ ! -e $stamp ]]; then
    echo "making $venv" >&2
    .venv/bin/python -m venv --clear --without-pip "$venv"
    .venv/bin/python -m pip --python "$venv" --quiet --disable-pip-version-check \
        install --require-hashes --no-deps --only-binary=:all: -r "$lock"
    touch "$stamp"
fi

install_node_packages() {
    local source=$1 target=$2 key
    key=$(cat "$source"/package*.json | sha256sum | cut -c1-32)
    if [[ ! -e $target/.strongroom-$key ]] && command -v npm >/dev/null; then
        echo "making $target" >&2
        rm -rf "$target"
        mkdir -p "$target"
        cp "$source"/package*.json "$target"
        npm --prefix "$target" ci --ignore-scripts --no-audit --no-fund --loglevel=error
        touch "$target/.strongroom-$key"
    fi
}
install_node_packages tests/harness/oidc build/provider
install_node_packages tests/harness/readers build/readers

[[ ${1:-} != clients ]] || exit 0

if [[ $(id -u) == 0 && ! -s $root ]] && command -v mmdebstrap >/dev/null; then
    echo "making $root" >&2
    mirror=$(tools/debian_mirror.sh)
    # shellcheck disable=SC2086  # no mirror known: mmdebstrap's own
    mmdebstrap --quiet --format=tar --variant=minbase --include=docker.io,iptables,iproute2,busybox-static \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$root.new" $mirror
    mv "$root.new" "$root"
fi
