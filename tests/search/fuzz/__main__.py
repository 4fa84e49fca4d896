"""Coverage-guided fuzzing of the decoders: `python -m tests.search.fuzz [TARGET ...] --seconds 20`.

A target is one decoder. Each runs under libFuzzer (atheris) in its own process, with a memory limit
and a timeout per input. The package `strongroom` is instrumented for branch coverage. Each target's
corpus is stored in build/fuzz/<target>.

An input that makes a target fail is saved in build/fuzz, and a command to replay it is printed. The
exit code is 1 if a target fails, or reaches no instrumented code.
"""

import argparse
import ctypes
import importlib
import io
import multiprocessing
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from pathlib import Path
from typing import Any, Final

from tests.search.fuzz.outcome import Outcome

OUTPUT: Final = Path("build/fuzz")
MEMORY_MB: Final = 1024
INPUT_SECONDS: Final = 5
INPUT_BYTES: Final = 8192
WORD_BYTES: Final = 64
"""The size limit for an entry in libFuzzer's dictionary."""
FOUND: Final = 1
_INSTRUMENTED = ["strongroom", "sansldap"]
"""The packages to instrument for coverage.

`sansldap`, the pure-Python LDAP decoder, is included because it is still in beta (ADR 0027).
"""


def main() -> int:
    """Fuzz the targets named on the command line (by default, all); return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="default: all of them")
    parser.add_argument("--seconds", type=int, default=20, help="for each target")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="one input, on one target")
    parser.add_argument("--child", action="store_true", help="one target, with libFuzzer's output")
    arguments = parser.parse_args()
    known = load_targets() if arguments.replay else load_instrumented_targets()
    unknown = set(arguments.targets) - set(known)
    if unknown:
        parser.error(f"there is no target {min(unknown)}; there are {' '.join(known)}")
    chosen = [known[name] for name in arguments.targets or known]
    if arguments.child:
        fuzz(chosen[0], arguments.seconds)
    if arguments.replay is not None:
        chosen[0].check(arguments.replay.read_bytes())
        return 0
    broken = [target.name for target in chosen if not run(target, arguments.seconds)]
    sys.stdout.write(f"{len(chosen)} targets, broken: {broken or 'none'}\n")
    return FOUND if broken else 0


def load_targets() -> dict[str, Any]:
    """Import all fuzz targets, and return them keyed by name."""
    # Not at the top: a module that is imported already stays without instrumentation.
    from tests.search.fuzz.every_target import TARGETS

    return TARGETS


def load_instrumented_targets() -> dict[str, Any]:
    """Import and return all fuzz targets, with the product's code instrumented for coverage.

    Instrumenting takes seconds, so it is done once, before the child processes are forked.
    """
    with instrumenting_imports():
        return load_targets()


@contextmanager
def instrumenting_imports() -> Iterator[None]:
    """Instrument the product's modules that are first imported in this block."""
    atheris = importlib.import_module("atheris")  # of the venv for fuzzing alone
    module_names = io.StringIO()  # atheris prints a line for each
    with redirect_stderr(module_names), atheris.instrument_imports(include=_INSTRUMENTED):
        yield


def run(target: Any, seconds: int) -> bool:
    """Fuzz one target in a child process; return whether it passed."""
    name = target.name
    before = set(OUTPUT.glob(f"{name}-*"))
    with tempfile.TemporaryFile() as output:

        def fuzz_into_file() -> None:
            for stream in (sys.stdout, sys.stderr):
                os.dup2(output.fileno(), stream.fileno())
            try:
                fuzz(target, seconds)
            except SystemExit:  # how atheris ends after it printed an exception
                # libFuzzer saves the input in a handler of exit(3), which multiprocessing skips.
                ctypes.CDLL(None).exit(FOUND)

        child = multiprocessing.get_context("fork").Process(target=fuzz_into_file)
        child.start()
        child.join()
        output.seek(0)
        printed = output.read().decode(errors="replace")
    assert child.exitcode is not None
    outcome = Outcome.of(child.exitcode, printed)
    sys.stdout.write(f"{name:20} {outcome.describe()}\n")
    if not outcome.passed:
        sys.stdout.write(f"{printed[-4000:]}\n")
        for found in sorted(set(OUTPUT.glob(f"{name}-*")) - before):
            sys.stdout.write(f"  python -m tests.search.fuzz {name} --replay {found}\n")
    sys.stdout.flush()
    return outcome.passed


def fuzz(target: Any, seconds: int) -> None:
    """Fuzz `target` in the current process, which libFuzzer terminates when it is done."""
    from tests.search.fuzz.target import CANARY

    atheris = importlib.import_module("atheris")
    name = target.name
    corpus = OUTPUT / name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
        # Features and commands load at first use. libFuzzer reports a seed that fails.
        with instrumenting_imports(), suppress(Exception):
            target.check(seed)
    words = OUTPUT / f"{name}.dict"
    known = [word for word in (CANARY, *target.words) if len(word) < WORD_BYTES]
    words.write_text("".join(f'"{_escape_word(word)}"\n' for word in known))
    arguments = [
        "tests.search.fuzz", str(corpus), f"-max_total_time={seconds}",
        f"-rss_limit_mb={MEMORY_MB}", f"-timeout={INPUT_SECONDS}", f"-max_len={INPUT_BYTES}",
        f"-artifact_prefix={OUTPUT}/{name}-",
        f"-dict={words}",
    ]  # fmt: skip
    atheris.Setup(arguments, target.check)
    atheris.Fuzz()


def _escape_word(word: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in word)


if __name__ == "__main__":
    sys.exit(main())
