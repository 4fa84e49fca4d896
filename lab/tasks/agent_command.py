"""Wraps `strongroom-agent` in an exercise's shell, to add the right `--run-dir` to `exec`.

    agent_command RUNTIME PROGRAM ARGUMENT ...

Both of the lab's agents run on one machine, so neither has the default run directory.
"""

import argparse
import os
import sys
from contextlib import suppress
from pathlib import Path

from strongroom.agent.output import NOT_FOUND_OR_NOT_PERMITTED, fail
from strongroom.agent.workload.call import Refused, call
from strongroom.cluster.protocol import dev_paths
from strongroom.lab.machine.layout import NODES, Layout


def main(runtime: str, program: str, *words: str) -> int:
    """Replace this process with the real `strongroom-agent`, adding `--run-dir` if needed.

    `runtime` is the lab's runtime directory. `program` is the path of the real agent, and `words`
    are its arguments. The function returns, with an error code, only if no node has the service
    named by `--service`.
    """
    service = _service_without_run_dir(words)
    if service is not None:
        run_dir = _find_run_dir(Path(runtime), service)
        if run_dir is None:
            return fail(
                f"no node of the lab has a service {service!r}; see `strongroom service ls`",
                NOT_FOUND_OR_NOT_PERMITTED,
            )
        words = ("exec", "--run-dir", str(run_dir), *words[1:])
    if words[:1] == ("exec",) and Layout(None, Path(), Path(runtime), 0).shared_memory.is_symlink():
        # The agents are unisolated, and `exec` accepts that only as it does in `strongroom dev`.
        os.environ[dev_paths.VARIABLE] = runtime
    return os.execv(program, [program, *words])  # noqa: S606  # the installation's own program


def _service_without_run_dir(words: tuple[str, ...]) -> str | None:
    """Return the service for which a `--run-dir` must be added to the arguments in `words`.

    This is the value of `--service`. Returns None if the command is not `exec`, or already has
    `--run-dir`.
    """
    if words[:1] != ("exec",):
        return None
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--service", nargs="?")
    parser.add_argument("--run-dir", nargs="?", const="")
    given, _others = parser.parse_known_args(words[1:])
    service: str | None = given.service
    return service if given.run_dir is None else None


def _find_run_dir(runtime: Path, service: str) -> Path | None:
    for node in NODES:
        with suppress(OSError, Refused):
            call(runtime / node / "control.sock", "service", service)
            return runtime / node
    return None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
