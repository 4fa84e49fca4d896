"""Notices when somebody puts an old state of a record back into the engine, while a manager runs.

Encryption stops an attacker with write access to the engine from making up a record. It does not
stop a *replay*: yesterday's ciphertext of a node, from before its eviction, still decrypts. So each
record is sealed with a *generation*, which rises with every write, and `History` remembers the last
one of every engine key, also after its removal:

    last seen               now seen                     verdict
    generation 4            generation 5                 valid
    generation 4            the same ciphertext          valid
    generation 4            generation 3                 a replay
    generation 4            4, with other ciphertext     not valid
    generation 4, removed   anything                     a replay, unless its kind reuses ids

Names, tasks and some other kinds do reuse ids. The manager that creates such a record starts above
its view's revision, and so above every generation it has seen. Only a record that was created and
removed after that revision can have a higher generation than its successor. The ciphertext tells
such a successor from a replay: no two encryptions give the same bytes, so a known ciphertext is a
copy.

This memory ends with the process; `start_check` covers the time in between. Pure. Source: ADR 0004.
"""

from collections import OrderedDict
from hashlib import sha256
from typing import Final

import msgspec

from strongroom.cluster.store.records.kinds import Kind

MAX_REMOVED: Final = 100_000
"""How many removed keys are remembered; the oldest removals are forgotten first."""
MAX_SEALS: Final = 64
"""How many ciphertext digests are remembered for each key of a kind that reuses ids."""


class _Past(msgspec.Struct, frozen=True, gc=False):
    """What is remembered about one engine key."""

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
        """Remember a new state of a key and return None, or return why the state is not valid.

        `sealed` is its ciphertext. `recreated` says that, according to the engine, the key was
        removed and created again since its last known state.
        """
        seal = sha256(sealed).digest()[:16]
        if recreated:
            self.remove(key)
        past, problem = self._present.get(key), None
        if past is not None:
            problem = _judge_successor(past, generation, seal)
        elif (past := self._removed.get(key)) is not None:
            problem = _judge_return(kind, past, generation, seal)
            if problem is None:
                del self._removed[key]
        if problem is None:
            self._present[key] = _add_state(kind, past, generation, seal)
        return problem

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


def _judge_successor(past: _Past, generation: int, seal: bytes) -> str | None:
    """Return what is wrong with a new state of an existing key, or None."""
    # After a removal a new record may have a lower generation than the old one, so the ciphertext
    # is checked as well.
    if generation < past.generation or seal in past.earlier:
        return "a generation went back"
    if generation == past.generation and seal != past.seal:
        return "a generation came twice with different content"
    return None


def _judge_return(kind: Kind, past: _Past, generation: int, seal: bytes) -> str | None:
    """Return what is wrong with a state of a key that had been removed, or None."""
    if not kind.reuses_ids:
        return "a removed record came back"
    known = (past.seal, *past.earlier)
    # If the list of digests is full, the replayed one may have been forgotten.
    if generation <= past.generation and (seal in known or len(known) >= MAX_SEALS):
        return "a removed record was replayed"
    return None


def _add_state(kind: Kind, past: _Past | None, generation: int, seal: bytes) -> _Past:
    """Return what to remember after a valid state."""
    if past is None:
        return _Past(generation, seal)
    if seal == past.seal:
        return msgspec.structs.replace(past, generation=generation)
    if not kind.reuses_ids:
        return _Past(generation, seal)
    return _Past(generation, seal, (past.seal, *past.earlier)[: MAX_SEALS - 1])
