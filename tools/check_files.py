"""Checks the repository's files for forbidden content, such as private keys, and bad whitespace.

It checks the files named on the command line, or by default every file that git does not ignore. It
prints one line per problem, and exits with 1 if there are any. Both pre-commit and tests/rules use
this script, which needs only the standard library.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

PACKAGES = frozenset({"cluster", "agent"})
LONG_MODULE_LINES, MAX_MODULE_LINES = 600, 900
"""The limits on a module's length: the first gives a warning, and the second an error.

The warning asks whether the module has more than one purpose. Length alone is no reason to split.
"""

GENERATED = re.compile(r"_pb2(_grpc)?\.pyi?$")
BINARY_SUFFIXES = frozenset({".bin", ".png", ".db"})
CHECKSUMS_AND_LICENCES = re.compile(r"(\.lock|^LICENSE)$")

# The patterns are split so that this file does not match itself.
FORBIDDEN: tuple[tuple[str, re.Pattern[str], re.Pattern[str] | None], ...] = (
    (
        "a private key",
        re.compile(r"-----BEGIN [A-Z ]*PRIVATE " + r"KEY-----\s*\n[A-Za-z0-9+/=]{16}"),
        re.compile(r"^tests/vectors/"),
    ),
    (
        "a join token",
        re.compile(r"SRTKN-1-[a-z0-9]{16,}" + r"-[a-z0-9]{16,}-[a-z0-9]{16,}"),
        re.compile(r"^tests/vectors/"),
    ),
    (
        "a package registry's host",
        re.compile(
            r"pypi\." + r"org|python" + r"hosted\.org|registry-1\." + r"docker|gh" + r"cr\.io"
        ),
        None,
    ),
    (
        "a path of somebody's machine",
        re.compile(r"(?<![\w.])/(?:work|home/\w+|root/\.\w+|Users)/" + r"(?=\w)"),
        None,
    ),
    ("unfinished work", re.compile(r"(?:#|--|\*)\s*(?:TO" + r"DO|FIX" + r"ME|XX" + r"X)\b"), None),
    ("a merge conflict", re.compile(r"^(?:<{7}|>{7}) ", re.MULTILINE), None),
)


def known_files(root: Path) -> list[Path]:
    """Return the files that git tracks or does not ignore, as paths relative to `root`."""
    listing = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        cwd=root,
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    return [Path(name) for name in listing.split("\0") if name and (root / name).is_file()]


def problems(root: Path, path: Path) -> Iterator[str]:
    """Yield a message for each problem with the content or layout of the file `root / path`."""
    if path.suffix in BINARY_SUFFIXES:
        return
    try:
        text = (root / path).read_bytes().decode()
    except UnicodeDecodeError:
        yield "not UTF-8; name binary files .bin"
        return
    for what, pattern, exempt in FORBIDDEN:
        if exempt is not None and exempt.search(path.as_posix()):
            continue
        for match in pattern.finditer(text):
            yield f"line {text.count(chr(10), 0, match.start()) + 1}: {what}"
    if not CHECKSUMS_AND_LICENCES.search(path.as_posix()) and not GENERATED.search(path.name):
        yield from _layout_problems(path, text)


def _layout_problems(path: Path, text: str) -> Iterator[str]:
    if "\r" in text:
        yield "has carriage returns"
    if text and not text.endswith("\n"):
        yield "does not end in a newline"
    for number, line in enumerate(text.splitlines(), 1):
        if line != line.rstrip():
            yield f"line {number}: trailing space"
    lines = text.count("\n")
    is_module = path.suffix == ".py" and path.parts[0] in PACKAGES
    if is_module and lines > MAX_MODULE_LINES:
        yield f"{lines} lines; split it by what it is about (at most {MAX_MODULE_LINES})"


def main(arguments: list[str]) -> int:
    """Check the files in `arguments` (by default, all), print problems, return the exit code."""
    root = Path.cwd()
    count = 0
    for path in [Path(name) for name in arguments] or known_files(root):
        if path.suffix == ".py" and path.parts[0] in PACKAGES:
            lines = (root / path).read_bytes().count(b"\n")
            if LONG_MODULE_LINES < lines <= MAX_MODULE_LINES:
                print(f"{path}: {lines} lines; does it hold more than one idea?", file=sys.stderr)
        for problem in problems(root, path):
            print(f"{path}: {problem}")
            count += 1
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
