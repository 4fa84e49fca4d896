"""A compatibility shim that lets raftos 0.2.6 (2017) run on current Python versions.

Call `apply` in the raftos venv before using raftos. The shim does not change raftos's logic. It
restores four features that Python and msgpack have removed:

- the `loop` argument of `asyncio.Queue`
- the syntax `with await lock`
- the name `asyncio.futures.InvalidStateError`
- the `encoding` argument of `msgpack.unpackb`

The dependency `cryptography==1.5.3` is not installed, so raftos sends unencrypted datagrams.
"""

import asyncio
import types
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import msgpack  # type: ignore[import-not-found]  # in raftos' own venv alone


class Lock(asyncio.Lock):
    """An asyncio lock that supports the old syntax `with await lock`."""

    def __await__(self) -> Generator[Any, None, Any]:
        yield from self.acquire().__await__()
        return self._held()

    @contextmanager
    def _held(self) -> Generator[None]:
        try:
            yield
        finally:
            self.release()


def _queue(loop: object) -> asyncio.Queue[Any]:  # noqa: ARG001  # as Python 3.9 had it
    return asyncio.Queue()


def _unpackb(packed: bytes, *, use_list: bool, encoding: str) -> Any:  # noqa: ANN401, ARG001
    return msgpack.unpackb(packed, use_list=use_list, raw=False)


def _copy_module(module: types.ModuleType, **replaced: object) -> types.SimpleNamespace:
    return types.SimpleNamespace(**{**vars(module), **replaced})


def apply() -> None:
    """Patch raftos's modules to use the old interfaces of asyncio and msgpack."""
    from raftos import (  # type: ignore[import-not-found]  # noqa: PLC0415  # as above
        replicator,
        serializers,
        server,
        state,
    )

    futures = _copy_module(asyncio.futures, InvalidStateError=asyncio.InvalidStateError)
    state.asyncio = _copy_module(asyncio, futures=futures)
    server.asyncio = _copy_module(asyncio, Queue=_queue)
    replicator.asyncio = _copy_module(asyncio, Lock=Lock)
    serializers.msgpack = _copy_module(msgpack, unpackb=_unpackb)
