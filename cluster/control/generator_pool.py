"""Generates secret values in worker threads, so that the event loop is not blocked."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from weakref import WeakValueDictionary

from strongroom.cluster.control.rules.secrets.generators import Recipe
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.secret_bytes import SecretBytes

MAX_CONCURRENT: Final = 2
"""The maximum number of secret values that are generated at the same time."""


class GeneratorPool:
    """A small thread pool for generating secret values, which takes seconds for an RSA key."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        # A pool of its own, because a thread continues and counts after its caller was cancelled.
        self._threads = ThreadPoolExecutor(MAX_CONCURRENT, "generator")
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def make(self, made: Recipe, caller: str) -> SecretBytes:
        """Generate a secret value in a worker thread.

        `made` is the recipe that says what to generate, such as an RSA key. `caller` identifies the
        client. Each client's values are generated one at a time, so that one client cannot occupy
        all threads.
        """
        turn = self._turns.setdefault(caller, asyncio.Lock())
        async with turn:
            loop = asyncio.get_running_loop()
            return await loop.run_in_executor(self._threads, made.make, self._entropy)
