"""The entry point of `make stories`, which runs random operator actions on a real cluster.

It first copies the code under test, and sets up a fake clock.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.harness.clusters import preloaded
from tests.search.stories.clock import build_clock_environment, is_clock_movable
from tests.search.stories.options import parse_options, prepare_product
from tests.search.stories.planted import BUGS
from tests.search.stories.process_stage import new_stage
from tests.search.stories.runner import Mode, Runner
from tests.search.stories.steps import ON_PROCESSES

_ISOLATE = (
    "setpriv", "--pdeathsig", "KILL",
    "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
    "sh", "-ec",
    ('ip link set lo up; mount -t tmpfs tmpfs /dev/shm; mount -t tmpfs -o mode=755 tmpfs "$TMPDIR";'
    ' exec "$@"'), "sh",
)  # fmt: skip
"""The command prefix that runs the tests in new Linux namespaces, with their files on tmpfs.

All ports, mounts and processes then disappear when the run ends, even after a crash. No test step
has to wait for a disk.
"""


def main(words: list[str]) -> int:
    options = parse_options("stories", words, ON_PROCESSES, BUGS)
    if os.geteuid() != 0:
        sys.exit("make stories: run it as root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if is_clock_movable():
        preloaded.use_outside_tests("tests.search.stories.clock")
        return Runner(options, Mode("stories", new_stage, ON_PROCESSES)).run()
    with tempfile.TemporaryDirectory(prefix="srs-") as directory:
        place = Path(directory)
        argv = [prepare_product(options, BUGS, place), "-m", "tests.search.stories", *words]
        argv += ["--seed", str(options.seed), "--output", options.output.absolute()]
        clock = [
            f"{name}={value}" for name, value in build_clock_environment(place / "clock").items()
        ]
        (place / "tmp").mkdir()
        environment = {**os.environ, "TMPDIR": str(place / "tmp")}
        isolated = [*_ISOLATE, "env", *clock, *argv]
        return subprocess.run(isolated, cwd=place, env=environment, check=False).returncode


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(sys.argv[1:]))
    sys.exit(130)
