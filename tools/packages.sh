# shellcheck shell=bash
# Download a package of this distribution, check its signature, and unpack it without installing it.
# Sourced by unpack_tools.sh, which provides the scratch directory $work. Nothing here needs root.
#
# Each fetch_with_MANAGER takes a package and an empty directory, and fails if it cannot fill the directory.

debian_keyring=/usr/share/keyrings/debian-archive-keyring.gpg

read_os_release() { # field
    (
        # shellcheck disable=SC1090
        . "${OS_RELEASE:-/etc/os-release}" 2>/dev/null || true
        echo "${!1:-}"
    )
}

find_package_manager() { # by the distribution's name: Debian also packages dnf, and Fedora apt
    case " $(read_os_release ID) $(read_os_release ID_LIKE) " in
    *" debian "* | *" ubuntu "*) echo apt ;;
    *" fedora "* | *" rhel "*) echo dnf ;;
    *" suse "* | *" opensuse "*) echo zypper ;;
    *" arch "*) echo pacman ;;
    esac
}

print_install_command() { # manager, package
    case $1 in
    apt) echo "sudo apt-get update && sudo apt-get install $2" ;;
    dnf | zypper) echo "sudo $1 install $2" ;;
    pacman) echo "sudo pacman -Syu $2" ;;
    esac
}

# apt gets package lists of its own, so the host's are neither needed nor changed.
run_private_apt() { # directory of its state, arguments
    local state=$1
    local options=(-o Dir::State="$state" -o Dir::State::status="$state/status" -o Dir::Cache="$state")
    shift
    if [[ -e $state/sources.list ]]; then
        options+=(-o Dir::Etc::sourcelist="$state/sources.list" -o Dir::Etc::sourceparts=/dev/null)
    fi
    apt-get -qq "${options[@]}" -c "$state/apt.conf" "$@"
}

fetch_with_apt() { # package, directory, and a Debian suite in place of this machine's sources
    local package=$1 target=$2 suite=${3:-} mirror
    local state=$work/apt-${suite:-host}
    if [[ ! -d $state ]]; then
        if [[ -n $suite ]]; then
            mirror=$("$scripts/debian_mirror.sh")
            [[ -n $mirror ]] || return 1
        fi
        mkdir -p "$state/lists/partial" "$state/archives/partial"
        : >"$state/status"
        # Only the lists of packages, and none of the host's hooks, which would refresh the host's caches.
        cat >"$state/apt.conf" <<'CONF'
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
Acquire::IndexTargets::deb::CNF::DefaultEnabled "false";
Acquire::Languages "none";
Acquire::Retries "3";
CONF
        [[ -z $suite ]] || echo "deb [signed-by=$debian_keyring] $mirror $suite main" >"$state/sources.list"
        # A vendor's broken repository fails the update, but does not keep the other lists from arriving.
        run_private_apt "$state" update 2>>"$work/errors" || true
    fi
    mkdir "$target.deb"
    if [[ $(id -u) == 0 ]] && id _apt >/dev/null 2>&1; then chown _apt "$target.deb"; fi
    (cd "$target.deb" && run_private_apt "$state" download "$package") &&
        dpkg -x "$target.deb/$package"_*.deb "$target"
}

unpack_rpm() { # directory with one downloaded package, target directory
    local file
    file=$(find "$1" -type f -name '*.rpm' | head -n 1)
    # Neither `dnf download` nor rpm's exit code tells a signed package from one without a signature.
    if [[ $(LC_ALL=C rpmkeys --checksig "$file") != *"signatures OK" ]]; then
        echo "the package has no signature of a key that rpm knows" >&2
        return 1
    fi
    rpm2archive - <"$file" | tar -xz -C "$2"
}

fetch_with_dnf() {
    mkdir "$2.rpm"
    dnf --quiet download --arch "$(uname -m)" --destdir "$2.rpm" "$1" >&2 && unpack_rpm "$2.rpm" "$2"
}

fetch_with_zypper() {
    mkdir "$2.rpm"
    zypper --quiet --non-interactive --pkg-cache-dir "$2.rpm" download "$1" >&2 && unpack_rpm "$2.rpm" "$2"
}

fetch_with_pacman() {
    local address file=$2.pkg
    # Twice --nodeps: only this package, not those that it depends on.
    address=$(pacman --sync --print --nodeps --nodeps "$1") &&
        curl --fail --silent --show-error --location --output "$file" "$address" &&
        curl --fail --silent --show-error --location --output "$file.sig" "$address.sig" &&
        pacman-key --verify "$file.sig" "$file" >&2 &&
        tar -xf "$file" -C "$2"
}
