"""The entry point of `make simulate`, which runs random operator actions on a simulated cluster.

It uses the same actions as `make stories`, and also injects faults.
"""

import contextlib
import gc
import logging
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol import dev_paths
from tests.search.simulation.planted import BUGS
from tests.search.stories.options import parse_options, prepare_product
from tests.search.stories.runner import Mode, Runner
from tests.search.stories.steps import SIMULATED

_PREPARED: Final = "STRONGROOM_TEST_SIMULATION"
_ENDING: Final = "repair_manager; repair_manager; repair_nodes; wait seconds=65"


def main(words: list[str]) -> int:
    options = parse_options("simulate", words, SIMULATED, BUGS)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if _PREPARED in os.environ:
        from tests.search.simulation.stage import new_stage

        logging.getLogger("uvicorn.error").disabled = True  # it reports each cancelled request
        gc.freeze()
        gc.set_threshold(50_000)
        return Runner(options, Mode("simulate", new_stage, SIMULATED, _ENDING, repeats=True)).run()
    with tempfile.TemporaryDirectory(prefix="srs-") as directory:
        is_changed = options.plant or options.commit
        python = prepare_product(options, BUGS, Path(directory)) if is_changed else sys.executable
        argv = [python, "-m", "tests.search.simulation", *words]
        argv += ["--seed", str(options.seed), "--output", options.output.absolute()]
        # Sets of strings get one order, and no default path leads to a manager of this machine.
        variables = {_PREPARED: "1", "PYTHONHASHSEED": "0", dev_paths.VARIABLE: directory}
        cwd = directory if is_changed else None
        return subprocess.run(argv, cwd=cwd, env=os.environ | variables, check=False).returncode


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(sys.argv[1:]))
    sys.exit(130)
