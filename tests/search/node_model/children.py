"""Helpers that fork child processes, which serve requests over a pipe and exit with the parent."""

import os
import signal
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection, Pipe
from typing import Final

from strongroom.agent.host import linux

_PR_SET_PDEATHSIG: Final = 1


class Child:
    def __init__(self, serve: Callable[[Connection], None], account: int = 0) -> None:
        self.pipe, other_end = Pipe()
        self.pid = os.fork()
        if self.pid:
            other_end.close()
            return
        try:
            self.pipe.close()
            os.setsid()  # Ctrl-C is for the parent
            os.setgroups([])
            os.setgid(account)
            os.setuid(account)
            linux.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # a change of the uid clears it
            serve(other_end)
        except Exception:  # noqa: BLE001  # the parent sees the pipe's end
            traceback.print_exc()
        finally:
            os._exit(1)

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self.pipe.close()
