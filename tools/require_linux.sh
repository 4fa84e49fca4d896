#!/bin/sh
# Fail on every system but Linux, and say what works there. Plain sh: macOS has bash 3.2 and BSD's tools.

case $(uname -s) in
Linux) exit 0 ;;
Darwin) system=macOS ;;
MINGW* | MSYS* | CYGWIN*) system=Windows ;;
*) system=$(uname -s) ;;
esac
cat >&2 <<TEXT
Strongroom runs only on Linux, and this is $system. With Docker, start the lab in its image:

    docker compose run --build --rm --service-ports lab

The tests need Linux: a virtual machine, or WSL 2 on Windows. See docs/how-to/install.md#supported-systems.
TEXT
exit 1
