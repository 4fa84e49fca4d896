#!/usr/bin/env bash
# Install qemu, and make the Debian roots that the long part `machine` boots. Needs root, on Debian for x86_64.
# A root has a kernel, systemd and a crash handler, and nothing of ours, so it is cached for a week.
#
#   tools/setup_machine.sh SUITE     prints the path of that root's tar archive
set -euo pipefail

suite=$1
archive=${STRONGROOM_TEST_CACHE:-build/cache}/machine-$suite.tar
max_age_days=7

say() { printf '%s\n' "$*" >&2; }

install_packages() {
    local missing=()
    command -v qemu-system-x86_64 >/dev/null || missing+=(qemu-system-x86)
    command -v swtpm >/dev/null || missing+=(swtpm)
    command -v rg >/dev/null || missing+=(ripgrep)
    command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
    command -v mke2fs >/dev/null || missing+=(e2fsprogs)
    [[ -e /usr/share/OVMF/OVMF_CODE_4M.fd ]] || missing+=(ovmf)
    ((${#missing[@]})) || return 0
    say "installing ${missing[*]}"
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    apt-get -qq update
    apt-get -qq -o Dpkg::Use-Pty=0 install -y --no-install-recommends "${missing[@]}"
}

make_root() {
    say "making a bootable root of $suite; this takes some minutes"
    local packages=linux-image-amd64,initramfs-tools,zstd,systemd-sysv,systemd-coredump,libpam-systemd,udev,dbus,login
    packages+=,apparmor,sudo,python3-venv,iproute2,procps,e2fsprogs,tpm2-tools
    local unused mirror checks_age=true options=(--dpkgopt=force-unsafe-io)
    for unused in /usr/share/{man,doc,locale} '*/kernel'/{sound,drivers/{net,gpu,media,infiniband,iio,staging,scsi,usb,hid}}; do
        options+=("--dpkgopt=path-exclude=$unused/*.*")
    done
    mirror=$("$(dirname "$0")/debian_mirror.sh")
    eval "$(apt-config shell checks_age Acquire::Check-Valid-Until/b)"
    # The initrd gets only the drivers of qemu's disks: unpacking all of them is slow under emulation.
    # shellcheck disable=SC2016  # mmdebstrap sets $1
    local small_initrd='cd "$1" && mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d &&
        printf "%s\n" MODULES=list COMPRESSLEVEL=1 RESUME=none FSTYPE=ext4 >etc/initramfs-tools/conf.d/guest &&
        printf "%s\n" virtio_pci virtio_blk ext4 crc32c_generic >usr/share/initramfs-tools/modules.d/guest'
    unshare --mount --propagation private mmdebstrap --quiet --variant=apt --format=tar --include="$packages" \
        "${options[@]}" --aptopt="Acquire::Check-Valid-Until \"$checks_age\"" --essential-hook="$small_initrd" \
        "$suite" "$archive.new" ${mirror:+"$mirror"}
    mv "$archive.new" "$archive"
}

if [[ $(id -u) != 0 || $(uname -m) != x86_64 ]]; then
    say "the part \`machine\` makes Debian roots for x86_64; run it with sudo, on such a machine"
    exit 1
fi
mkdir -p "$(dirname "$archive")"
exec {lock}<"$(dirname "$archive")"
flock "$lock" # the systems are tested at the same time
install_packages >&2
[[ -n $(find "$archive" -mtime "-$max_age_days" 2>/dev/null) ]] || make_root >&2
realpath "$archive"
