"""Rollback detection while a manager runs: checks each new state of a key against earlier ones.

Pure. Keeps the last generation of every key, also after its removal. The generation is part of the
sealed record, so an attacker with write access to the engine can replay old states but cannot
create new ones. Source: ADR 0004.

Ids of most kinds are never reused, so any state after a removal is a replay. Names, tasks and some
other kinds are reused. The manager that creates such a record starts above its view's revision, and
so above every generation it has seen. Only a record that was created and removed after that
revision can have a higher generation than its successor. The ciphertext tells such a successor from
a replay: every seal is salted, so a known ciphertext is a copy.
"""

from collections import OrderedDict
from hashlib import sha256
from typing import Final

import msgspec

from strongroom.cluster.store.records.kinds import Kind

MAX_REMOVED: Final = 100_000
"""Removed keys that are kept; the oldest removals are dropped first."""
MAX_SEALS: Final = 64
"""States per key whose ciphertext digest is kept, for kinds that reuse ids."""


class _Past(msgspec.Struct, frozen=True, gc=False):
    generation: int
    seal: bytes
    """Digest of the latest ciphertext."""
    earlier: tuple[bytes, ...] = ()
    """Digests of earlier ciphertexts, for kinds that reuse ids."""


class History:
    """The generations and ciphertext digests seen for every key."""

    def __init__(self) -> None:
        self._present: dict[bytes, _Past] = {}
        self._removed: OrderedDict[bytes, _Past] = OrderedDict()

    def admit(
        self, kind: Kind, key: bytes, generation: int, sealed: bytes, *, recreated: bool = False
    ) -> str | None:
        """Record a state and return None, or return why it is not valid.

        `recreated`: according to the engine, the key was removed and created again since its last
        known state.
        """
        seal = sha256(sealed).digest()[:16]
        if recreated:
            self.remove(key)
        past, wrong = self._present.get(key), None
        if past is not None:
            wrong = _following(past, generation, seal)
        elif (past := self._removed.get(key)) is not None:
            wrong = _returning(kind, past, generation, seal)
            if wrong is None:
                del self._removed[key]
        if wrong is None:
            self._present[key] = _next(kind, past, generation, seal)
        return wrong

    def remove(self, key: bytes) -> None:
        """Record that a key was removed."""
        past = self._present.pop(key, None)
        if past is None:
            return
        self._removed[key] = past
        while len(self._removed) > MAX_REMOVED:
            self._removed.popitem(last=False)

    def generation(self, key: bytes) -> int:
        """Return the generation of an existing key, or 0."""
        past = self._present.get(key)
        return 0 if past is None else past.generation

    def floor(self, key: bytes) -> int:
        """Return the last generation of a removed key, or 0."""
        past = self._removed.get(key)
        return 0 if past is None else past.generation


def _following(past: _Past, generation: int, seal: bytes) -> str | None:
    # After a removal a new record may have a lower generation than the old one, so the ciphertext
    # is checked as well.
    if generation < past.generation or seal in past.earlier:
        return "a generation went back"
    if generation == past.generation and seal != past.seal:
        return "a generation came twice with different content"
    return None


def _returning(kind: Kind, past: _Past, generation: int, seal: bytes) -> str | None:
    if not kind.reuses_ids:
        return "a removed record came back"
    known = (past.seal, *past.earlier)
    if generation <= past.generation and (seal in known or len(known) >= MAX_SEALS):
        return "a removed record was replayed"
    return None


def _next(kind: Kind, past: _Past | None, generation: int, seal: bytes) -> _Past:
    if past is None:
        return _Past(generation, seal)
    if seal == past.seal:
        return msgspec.structs.replace(past, generation=generation)
    if not kind.reuses_ids:
        return _Past(generation, seal)
    return _Past(generation, seal, (past.seal, *past.earlier)[: MAX_SEALS - 1])
