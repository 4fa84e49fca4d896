#!/usr/bin/env bash
# Make build/GROUP-venv from tools/locks/requirements-GROUP.lock and this checkout. Does nothing when it is up to date.
#
#   tools/setup_group_venv.sh fuzz|site
#
# These dependency groups are not in .venv: their tools are large, and one fuzzer puts itself into every run of pytest.
set -euo pipefail

venv=build/$1-venv
lock=tools/locks/requirements-$1.lock

key=$({ pwd -P; .venv/bin/python -c 'import sys; print(sys.version)'; cat "$lock"; } | sha256sum | cut -c1-32)
stamp=$venv/.strongroom-$key
[[ -e $stamp ]] && "$venv/bin/python" -c '' 2>/dev/null && exit 0

pinned=$(<.python-version)
if [[ $1 == fuzz && ! -e .venv/bin/python$pinned ]]; then
    echo "the fuzzer atheris has no build for this Python; run: make venv PYTHON=python$pinned" >&2
    exit 1
fi
echo "making $venv" >&2
.venv/bin/python -m venv --clear --without-pip "$venv"
.venv/bin/python -m pip --python "$venv" --quiet --disable-pip-version-check \
    install --require-hashes --no-deps --no-compile -r "$lock"
# The packages come from the checkout, their commands too: an editable install would need a build.
pwd -P >"$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/strongroom.pth"
# The managers under test are the ones that every other test starts.
ln -sf ../../../.venv/bin/strongroom ../../../.venv/bin/strongroom-agent "$venv/bin/"
touch "$stamp"
