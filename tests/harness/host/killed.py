"""Simulates a crash by killing a forked process just before a chosen write."""

import asyncio
import os
import signal
import traceback
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from strongroom.cluster.engine.sqlite_file import SqliteFile

SMALL_FILES: Final = tuple((os, name) for name in ("open", "write", "fsync", "replace", "rename"))


def kill_before_write(
    write: int,
    work: Callable[[], Coroutine[Any, Any, object]],
    writes: Iterable[tuple[object, str]] = SMALL_FILES,
) -> bool:
    """Run `work` in a child that is killed before its n-th write; return whether it was killed.

    SQLite transactions and calls of the functions in `writes` count as writes.
    """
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
        os._exit(0)
    finally:  # only reached after an exception
        os.write(2, traceback.format_exc().encode())
        os._exit(1)
