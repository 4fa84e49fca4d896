#!/usr/bin/env bash
# Write requirements.lock (runtime), the development locks in tools/locks, and the locks of the benchmark's peers and
# of raftos: pinned, hashed, for every platform, naming no index.
set -euo pipefail

command -v uv >/dev/null || { echo "make lock needs uv: pip install uv" >&2; exit 1; }
compile=(uv pip compile --quiet --universal --python-version "$(<.python-version)" --generate-hashes
    --no-emit-index-url --no-emit-find-links --no-annotate --no-header)
"${compile[@]}" "$@" pyproject.toml -o requirements.lock
"${compile[@]}" "$@" pyproject.toml --extra lab --group dev -o tools/locks/requirements-dev.lock
"${compile[@]}" "$@" pyproject.toml --group fuzz --constraint tools/locks/requirements-dev.lock \
    -o tools/locks/requirements-fuzz.lock
"${compile[@]}" "$@" --group site -o tools/locks/requirements-site.lock
"${compile[@]}" "$@" bench/peers/requirements.in -o bench/peers/requirements.lock
"${compile[@]}" "$@" --no-deps lab/raftos/requirements.in -o lab/raftos/requirements.lock
