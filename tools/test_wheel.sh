#!/usr/bin/env bash
# Build the wheel, install it away from the checkout, import each of its modules and run the unit tests
# against it: a file that the wheel forgets shows here and nowhere else.
#
#   tools/test_wheel.sh PYTHON [TESTS...]     some tests instead of tests/unit
set -euo pipefail

python=${1:-python3}
shift || true
checkout=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

.venv/bin/python -m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir "$work/dist" .
# The same tree elsewhere, with other times and modes, as another person's machine has it.
(
    umask 077
    mkdir "$work/elsewhere"
    cp -R agent cluster lab strongroom packaging docs pyproject.toml README.md CHANGELOG.md \
        LICENSE .gitignore "$work/elsewhere"
    find "$work/elsewhere" -exec touch --date=2001-02-03 {} +
    cd "$work/elsewhere"
    "$checkout/.venv/bin/python" -m pip wheel --quiet --no-deps --no-build-isolation \
        --wheel-dir "$work/again" .
)
cmp "$work"/dist/*.whl "$work"/again/*.whl || { echo "the same tree gave two wheels" >&2; exit 1; }
"$python" -m venv --without-pip "$work/venv"
# The dependencies come from .venv by a .pth file; .venv's own .pth, which leads back to the checkout,
# is not read from there.
site_packages=$(.venv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
own_packages=$("$work/venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
echo "$site_packages" >"$own_packages/dependencies.pth"
"$work/venv/bin/python" -m pip install --quiet --no-deps --no-index --disable-pip-version-check "$work"/dist/*.whl

mkdir "$work/tests-only"
cp -R tests pyproject.toml "$work/tests-only/"
ln -s "$checkout/.tools" "$work/tests-only/.tools"
cd "$work/tests-only"
"$work/venv/bin/python" - "$work/venv" <<'PYTHON'
import importlib
import pkgutil
import sys
import strongroom
assert strongroom.__file__.startswith(sys.argv[1]), f"{strongroom.__file__} is not the wheel's"
for module in pkgutil.walk_packages(strongroom.__path__, "strongroom."):
    if not module.name.endswith(".__main__"):
        importlib.import_module(module.name)
PYTHON
# Other packages may have the names that ours have in the checkout.
for name in cluster agent lab; do
    mkdir "$own_packages/$name"
    echo "raise SystemExit('a package $name of somebody else ran')" >"$own_packages/$name/__init__.py"
done
"$work/venv/bin/strongroom" secret --help >/dev/null
"$work/venv/bin/strongroom-agent" doctor --help >/dev/null
"$work/venv/bin/strongroom" lab --list >/dev/null
"$work/venv/bin/python" -m strongroom --version
"$work/venv/bin/python" -c 'import agent' 2>/dev/null && { echo "the other packages are not there" >&2; exit 1; }
# Some tests read files of the checkout, or start the system's Python here. What they import is still the wheel's.
ln -s "$own_packages/strongroom" .
for name in .gitattributes .github Makefile README.md agent cluster docker-compose.yml docs lab packaging tools; do
    ln -s "$checkout/$name" .
done
"$work/venv/bin/python" -m pytest "${@:-tests/unit}" -m "not long"
