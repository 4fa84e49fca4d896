#!/bin/sh
# Install one part of the images, from the hash-pinned locks. Run by the Dockerfile.
#
#   dependencies   /out/shared, which managers and agents both import, and /out/server, the managers' further ones
#   own            strongroom itself, from /build/source: whole in the environment /opt/lab, and the parts of it that
#                  go into /out/manager, /out/agent, /out/bootstrap, /out/demo and, for applications, /out/app
set -eu

# What the agent imports. tests/rules/test_packaging.py compares it with the agent's source.
shared=" cffi cryptography grpcio h11 httptools msgspec prometheus-client protobuf pycparser structlog typing-extensions websockets "
# What hatchling, which builds the wheel, is made of.
backend=" hatchling packaging pathspec pluggy trove-classifiers "

pins() { # lock, names, 1 to keep them or 0 to leave them out
    awk -v names="$2" -v keep="$3" '
        /^[A-Za-z0-9]/ { split($1, pin, "=="); chosen = (index(names, " " pin[1] " ") > 0) == keep }
        chosen' "$1"
}

pip() { /build/venv/bin/python -m pip --quiet --disable-pip-version-check --no-cache-dir "$@"; }

install_locked() { # arguments of `pip install`
    # An offline copy carries the wheels: nothing is asked of an index then, unless they are for another platform.
    if ls /build/*.whl >/dev/null 2>&1; then
        pip install --require-hashes --no-deps --no-index --find-links /build "$@" && return
        echo "the wheels in .wheels do not fit this image; trying the package index" >&2
    fi
    pip install --require-hashes --no-deps "$@"
}

install_into() { # directory, lock
    install_locked --target "$1" -r "$2"
    rm -rf "${1:?}/bin" # programs of dependencies, which nobody runs
}

launcher() { # file, module, interpreter
    mkdir -p "$(dirname "$1")"
    printf '#!%s\nimport sys\n\nfrom %s import main\n\nsys.exit(main())\n' "${3:-/usr/bin/env python3}" "$2" >"$1"
    chmod 0755 "$1"
}

install_dependencies() {
    python3 -m venv /build/venv
    pins requirements.lock "$shared" 1 >shared.lock
    install_into /out/shared shared.lock
    pins requirements.lock "$shared" 0 >server.lock
    install_into /out/server server.lock
    pins requirements-dev.lock "$backend" 1 >backend.lock
    install_locked --no-compile -r backend.lock
}

install_own() {
    cd /build/source
    # All of these files are text. A clone on Windows may have CRLF, and one elsewhere a strict umask.
    find . -type f -exec sed -i 's/\r$//' {} +
    chmod -R u=rwX,go=rX .
    pip wheel --no-index --no-deps --no-build-isolation --wheel-dir /build/dist .

    # An environment needs no variable to find its modules: the lab passes none on to its processes.
    python3 -m venv --without-pip /opt/lab
    pip install --no-index --no-deps --target /build/installed /build/dist/*.whl
    rm -rf /build/installed/bin /build/installed/share
    site=$(echo /opt/lab/lib/python3*/site-packages)
    mkdir -p /out/manager /out/agent
    for place in "$site" /out/manager/lib /out/agent/lib; do cp -aT /build/installed "$place"; done
    echo /opt/strongroom/lib >"$site/dependencies.pth"
    launcher /opt/lab/bin/strongroom strongroom.cluster.cli.main /opt/lab/bin/python3
    launcher /opt/lab/bin/strongroom-agent strongroom.agent.cli.main /opt/lab/bin/python3
    install -m 0644 lab/compose/welcome.sh /opt/lab/

    rm -rf /out/manager/lib/strongroom/agent /out/manager/lib/strongroom/lab /out/agent/lib/strongroom/lab
    find /out/agent/lib/strongroom/cluster -mindepth 1 -maxdepth 1 \
        ! -name protocol ! -name host ! -name pki ! -name '__init__.py' ! -name py.typed \
        -exec rm -rf {} +
    launcher /out/manager/bin/strongroom strongroom.cluster.cli.main
    launcher /out/agent/bin/strongroom-agent strongroom.agent.cli.main
    install -m 0755 lab/compose/join_and_run.sh /out/agent/bin/join-and-run
    install -D -m 0644 -t /out/bootstrap lab/compose/bootstrap.py lab/compose/unlocker.py
    for module in compose/bootstrap compose/calls compose/claims compose/demo compose/services apps/third_party_api probes/disk_search; do
        install -D -m 0644 "lab/$module.py" "/out/demo/opt/strongroom/lib/strongroom/lab/$module.py"
    done
    install -D -m 0644 -t /out/demo/app lab/apps/third_party_api.py

    install -D -m 0644 -t /out/app lab/apps/*.py lab/probes/attacker.py lab/compose/report.py
    install -m 0755 lab/compose/when_ready.sh /out/app/
    # The image that gets it has this one's Python, which need not be Debian's: python:3.x has its own.
    PYTHONPATH=/out/agent/lib /build/venv/bin/python -P -B -m strongroom.agent.cli.zipapp /out/app/strongroom-agent "$(command -v python3)"
    chmod 0755 /out/app/strongroom-agent
}

case $1 in
dependencies) install_dependencies ;;
own) install_own ;;
esac
