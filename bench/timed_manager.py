"""Runs `strongroom`, and logs how long a manager's event loop was held at a time.

    python -m bench.timed_manager LOG manager run ...

After SIGUSR1, a timer fires in every pass of the event loop. The processor time of the loop's
thread between two passes is a *stretch*. Each one above `LOGGED_MS` becomes a line of LOG. A probe
from outside would also count the time that the probe itself waits for a core.
"""

import asyncio
import signal
import sys
import time
from pathlib import Path
from typing import Final

from strongroom.cluster.cli.main import main

TICK_S: Final = 0.001
LOGGED_MS: Final = 2.0


def _tick(log: Path, last_s: float) -> None:
    if (stretch_ms := (time.thread_time() - last_s) * 1_000) > LOGGED_MS:
        with log.open("a") as lines:
            lines.write(f"{stretch_ms}\n")
    asyncio.get_running_loop().call_later(TICK_S, _tick, log, time.thread_time())


if __name__ == "__main__":
    path = Path(sys.argv.pop(1))
    signal.signal(signal.SIGUSR1, lambda *_: _tick(path, time.thread_time()))
    sys.exit(main())
