# Runs the `strongroom` of an image on this machine itself, for ./strongroom: sh run-on-host.sh IMAGE ARGUMENT...
#
# `compose adopt` must see a project as your own compose does: with your docker, your shell's variables, and files in any
# directory. `image sign` needs your docker, ssh-keygen and ssh-agent. No container has those, and the machine may have no
# Python. So the image's Python is copied to your cache, with the libraries and the dynamic loader that it needs.
# shellcheck shell=sh
set -eu

cache=${XDG_CACHE_HOME:-}
case $cache in /*) ;; *) cache=$HOME/.cache ;; esac
cache=$cache/strongroom/small-cluster

fail() {
    printf 'strongroom: error: %s\n' "$1" >&2
    exit 1
}

is_yours() { # directory, or the one in which it would be created
    if [ -e "$1" ]; then [ -O "$1" ]; else is_yours "$(dirname -- "$1")"; fi
}

pack_runtime() { # prints a tar archive; Python finds lib/ from its place in bin/
    docker run --rm --interactive --log-driver none --network none --read-only --cap-drop ALL \
        --tmpfs /run/scratch:mode=1777 "$image" sh -eu <<'SCRIPT'
cd /run/scratch
mkdir bin lib libraries
ln -s "$(command -v python3)" bin/python3
ln -s "$(python3 -c 'import os; print(os.path.dirname(os.__file__))')" lib/
ln -s /opt/strongroom/lib packages
find -L lib packages -type f -name '*.so' -exec ldd "$(realpath bin/python3)" {} + 2>/dev/null |
    sed -n 's|^.*[[:space:]]\(/[^ ]*\) (0x.*|\1|p' | sort -u | xargs -n 1 ln -sf -t libraries
tar --create --dereference --exclude 'lib/*/config-*' bin lib libraries packages
SCRIPT
}

copy_runtime() ( # complete or not at all, also if two commands start together
    umask 077
    partial=$(mktemp -d "$cache/.partial-XXXXXX")
    trap 'rm -rf -- "$partial"' EXIT
    trap 'exit 130' HUP INT TERM
    mkdir "$partial/runtime"
    pack_runtime >"$partial/archive" && tar -x --no-same-owner -C "$partial/runtime" -f "$partial/archive" ||
        fail "the command cannot be copied to $cache; correct the cause above, or set XDG_CACHE_HOME"
    sync -f "$partial"
    mv -T -- "$partial/runtime" "$runtime" 2>/dev/null || [ -d "$runtime" ]
    for other in "$cache"/*; do [ "$other" = "$runtime" ] || rm -rf -- "$other"; done
)

image=$(docker image inspect --format '{{.Id}}' "$1")
shift
runtime=$cache/${image#sha256:}
# Root must not run what another user can write, as it would after `sudo -E`.
is_yours "${cache%/*/*}" && is_yours "$cache" && (umask 077 && mkdir -p -- "$cache") ||
    fail "$cache is not in a directory of your own; set XDG_CACHE_HOME to one"
[ -d "$runtime" ] || copy_runtime
for loader in "$runtime"/libraries/ld*.so*; do
    [ -x "$loader" ] || fail "programs cannot run from $cache; set XDG_CACHE_HOME to a directory without noexec"
done

# -I -S: no module comes from the project's directory or from the machine's own Python.
exec "$loader" --library-path "$runtime/libraries" "$runtime/bin/python3" -I -S -X utf8 -c '
import sys
sys.path.append(sys.argv.pop(1))
from strongroom.cluster.cli.main import main
sys.exit(main())' "$runtime/packages" "$@"
