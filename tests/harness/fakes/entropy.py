"""A reproducible source of random data. It is predictable, so use it only in tests."""

import random

from strongroom.cluster.host.system import Entropy


class SeededEntropy(Entropy):
    """Produces the same random data for the same seed."""

    def __init__(self, seed: int = 0) -> None:
        self.seed = seed
        self._source = random.Random(seed)

    def token(self, size: int) -> bytes:
        """Return `size` pseudo-random bytes."""
        return self._source.randbytes(size)

    def uniform(self, low: float, high: float) -> float:
        """Return a pseudo-random number between `low` and `high`."""
        return self._source.uniform(low, high)
