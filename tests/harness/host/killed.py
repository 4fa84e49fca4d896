"""Runs work in a process that is killed before one of its writes."""

import asyncio
import os
import signal
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from strongroom.cluster.engine.sqlite_file import SqliteFile

SMALL_FILES: Final = tuple((os, name) for name in ("open", "write", "fsync", "replace", "rename"))


def killed_before(
    write: int,
    work: Callable[[], Coroutine[Any, Any, object]],
    writes: Iterable[tuple[object, str]] = SMALL_FILES,
) -> bool:
    """Do `work` in another process, which is killed before its write number `write`; return whether
    it got that far. Transactions of the engine count, and the calls of `writes`."""
    child = os.fork()
    if child:
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in {0, -signal.SIGKILL}, f"the child crashed with {code}"
        return code != 0
    done = 0

    def killing(do: Callable[..., object]) -> Callable[..., object]:
        def counted(*words: Any, **more: Any) -> object:
            nonlocal done
            done += 1
            if done == write:
                os.kill(os.getpid(), signal.SIGKILL)
            return do(*words, **more)

        return counted

    SqliteFile.transact = killing(SqliteFile.transact)  # type: ignore[method-assign]  # ends with this process
    for owner, name in writes:
        setattr(owner, name, killing(getattr(owner, name)))
    try:
        asyncio.run(work())
    finally:
        os._exit(0)
