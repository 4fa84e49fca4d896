"""A wrapper for `strongroom-agent`, used in an exercise's shell.

    agent_command RUNTIME PROGRAM ARGUMENT ...

The lab runs two agents on one machine, so each has its own run directory. The wrapper adds
`--run-dir` to each `exec` command, to select the agent that has the service.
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
    are its arguments. If no node has the requested service, the function returns an error code
    instead.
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
    """Return the value of `--service`, if `words` is an `exec` command without `--run-dir`.

    For any other command line, return None.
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
