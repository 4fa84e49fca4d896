#!/usr/bin/env bash
# Install the package as its users do, delete the checkout, and use it as root and as an ordinary account.
# Root installs a wheel; the account installs from a git URL. Each then runs `dev` from both, and `lab` from one.
#
# It changes the machine, so it runs only in the root of tools/test_fresh.sh: `make test-install`.
set -euo pipefail

python=${PYTHON:-python3}
account=learner
scenario=stolen-worker
repository=/srv/strongroom.git
from_wheel=/opt/strongroom
from_git=/srv/$account/strongroom

say() { printf '%s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

[[ ${STRONGROOM_FRESH_ROOT:-} == yes ]] || fail "this script deletes the checkout that it runs in; run: make test-install"

run_as() { # account, command: in that account's home directory
    local home
    home=$(getent passwd "$1" | cut -d: -f6)
    (cd "$home" && HOME=$home USER=$1 setpriv --reuid "$1" --regid "$1" --init-groups "${@:2}")
}

install_both() {
    if ! "$python" -c 'import ensurepip' 2>/dev/null; then
        apt-get -qq update
        DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends python3-venv >/dev/null
    fi
    useradd --create-home --home-dir "/srv/$account" --user-group "$account"
    git clone --quiet --bare --no-hardlinks . "$repository"
    chown -R "$account:" "$repository"

    "$python" -m venv "$from_wheel"
    "$from_wheel/bin/pip" wheel --quiet --no-deps --wheel-dir /srv/dist .
    "$from_wheel/bin/pip" install --quiet /srv/dist/strongroom-*.whl

    run_as "$account" "$python" -m venv "$from_git"
    run_as "$account" "$from_git/bin/pip" install --quiet "git+file://$repository"
}

check_dev() { # account, installation
    local printed directory
    say "== $1 runs $2/bin/strongroom dev"
    # shellcheck disable=SC2016  # the inner shell expands them
    printed=$(run_as "$1" "$2/bin/strongroom" dev --quiet -- sh -ec '
        file=$STRONGROOM_DEV/secrets/web/db
        printf "\000first\377" | strongroom secret create db >&2
        strongroom service create web --secret db >&2
        od -An -tx1 "$file"
        printf second | strongroom secret rotate db >&2
        cat "$file"
        printf " %s\n%s" "$(stat -f -c %T "$file")" "$STRONGROOM_DEV"')
    directory=${printed##*$'\n'}
    [[ $printed == $' 00 66 69 72 73 74 ff\nsecond tmpfs\n'/* ]] || fail "the service's file was not as expected: $printed"
    [[ ! -e $directory ]] || fail "strongroom dev left $directory"
}

check_lab() { # account, installation. The lab exits with 0 only if it observed every claim of the scenario.
    say "== $1 runs $2/bin/strongroom lab"
    run_as "$1" "$2/bin/strongroom" lab --scenario "$scenario" >/var/tmp/lab.log 2>&1 ||
        fail "the lab failed with $?: $(cat /var/tmp/lab.log)"
    grep -E '^ *OK\b' /var/tmp/lab.log
}

export PIP_DISABLE_PIP_VERSION_CHECK=1
install_both
checkout=$PWD
cd /
rm -rf --one-file-system "$checkout" "$repository"

for user in root "$account"; do
    for installation in "$from_wheel" "$from_git"; do
        check_dev "$user" "$installation"
    done
done
# Each in the other's installation: the ordinary account cannot write to root's.
check_lab root "$from_git"
check_lab "$account" "$from_wheel"
