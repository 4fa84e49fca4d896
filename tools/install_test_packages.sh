#!/usr/bin/env bash
# Install the Debian packages without which some tests are skipped: servers, a browser, and tools that make roots.
# This changes the machine, and may start the servers; it is meant for a machine or container of CI.
set -euo pipefail

missing=()
command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
command -v ip >/dev/null || missing+=(iproute2)
command -v ssh-keygen >/dev/null || missing+=(openssh-client)
command -v gpg-agent >/dev/null || missing+=(gpg gpg-agent)
command -v zsh >/dev/null || missing+=(zsh)
command -v fish >/dev/null || missing+=(fish)
command -v chromium >/dev/null || missing+=(chromium)
command -v npm >/dev/null || missing+=(nodejs npm)
command -v mariadbd >/dev/null || missing+=(mariadb-server)
command -v redis-server >/dev/null || missing+=(redis-server)
command -v javac >/dev/null || missing+=(default-jdk-headless)
command -v swtpm >/dev/null || missing+=(swtpm libtss2-esys-3.0.2-0 libtss2-rc0)
command -v systemd-creds >/dev/null || missing+=(systemd)
[[ -d /usr/lib/postgresql ]] || missing+=(postgresql)
((${#missing[@]})) || exit 0
if [[ $(id -u) != 0 ]]; then
    echo "run: sudo apt-get install -y ${missing[*]}" >&2
    exit 1
fi
export DEBIAN_FRONTEND=noninteractive
install=(apt-get -qq -o Dpkg::Use-Pty=0 install -y --no-install-recommends "${missing[@]}")
"${install[@]}" >/dev/null 2>&1 || { apt-get -qq update && "${install[@]}" >/dev/null; }
