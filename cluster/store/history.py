"""Notices when somebody puts an old state of a record back into the engine, while a manager runs.

Encryption stops an attacker with write access to the engine from forging a record. It does not stop
a *replay*: for example, a node's record from before the node was evicted still decrypts. So each
record is sealed with a *generation*, a counter that rises with every write. `History` remembers the
last generation of every engine key, even after the key is removed:

    last seen               now seen                     verdict
    generation 4            generation 5                 valid
    generation 4            the same ciphertext          valid
    generation 4            generation 3                 a replay
    generation 4            generation 4, other bytes    not valid
    generation 4, removed   anything                     a replay, unless its kind reuses ids

Some kinds of record, such as tasks, reuse ids. A recreated record normally gets a higher generation
than the removed record: it starts above the store revision that its writer has seen. But a manager
with an outdated view can honestly choose a generation that is too low. So for these kinds,
`History` also remembers past ciphertexts. Encryption never gives the same bytes twice, so a
repeated ciphertext proves a replay.

The history is lost when the manager stops. `start_check` detects replays made while the manager was
not running. This module does no I/O. Source: ADR 0004.
"""

from collections import OrderedDict
from hashlib import sha256
from typing import Final

import msgspec

from strongroom.cluster.store.records.kinds import Kind

MAX_REMOVED: Final = 100_000
"""How many removed engine keys are remembered to detect replays; the oldest are dropped first."""
MAX_SEALS: Final = 64
"""How many past ciphertexts of a record are remembered, in order to detect a replay.

Only their digests are stored, and only for the kinds of record that reuse ids.
"""


class _Past(msgspec.Struct, frozen=True, gc=False):
    """The last generation and the ciphertext digests that were seen for one engine key."""

    generation: int
    seal: bytes
    """Digest of the latest ciphertext."""
    earlier: tuple[bytes, ...] = ()
    """The digests of the record's earlier ciphertexts; empty unless its id can be reused."""


class History:
    """Detects replayed records, by remembering their generations and ciphertext digests."""

    def __init__(self) -> None:
        self._present: dict[bytes, _Past] = {}
        self._removed: OrderedDict[bytes, _Past] = OrderedDict()

    def admit(
        self, kind: Kind, key: bytes, generation: int, sealed: bytes, *, recreated: bool = False
    ) -> str | None:
        """Check that a record from the engine is not a replay, and remember it if it is valid.

        Returns None for a valid record, and otherwise a description of the problem. `sealed` is the
        record's ciphertext. `recreated` is true if the engine says that `key` was removed and
        created again since this manager last saw it.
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
        """Note that `key` was removed from the storage engine."""
        past = self._present.pop(key, None)
        if past is None:
            return
        self._removed[key] = past
        while len(self._removed) > MAX_REMOVED:
            self._removed.popitem(last=False)

    def generation(self, key: bytes) -> int:
        """Return the generation of the record at the engine key `key`, or 0 if there is none."""
        past = self._present.get(key)
        return 0 if past is None else past.generation

    def floor(self, key: bytes) -> int:
        """Return the generation that the record at `key` had when it was removed; 0 if unknown.

        A new record at the same key starts above this number.
        """
        past = self._removed.get(key)
        return 0 if past is None else past.generation


def _judge_successor(past: _Past, generation: int, seal: bytes) -> str | None:
    """Check an update of an existing record. Return None if it is valid, or else the problem.

    `past` is the record's history. `generation` and `seal` (the digest of the ciphertext) describe
    the update.
    """
    # After a removal a new record may have a lower generation than the old one, so the ciphertext
    # is checked as well.
    if generation < past.generation or seal in past.earlier:
        return "a generation went back"
    if generation == past.generation and seal != past.seal:
        return "a generation came twice with different content"
    return None


def _judge_return(kind: Kind, past: _Past, generation: int, seal: bytes) -> str | None:
    """Return a description of the problem if a recreated record seems to be a replay, else None.

    `past` is the history up to the record's removal. `seal` is the digest of the new ciphertext.
    """
    if not kind.reuses_ids:
        return "a removed record came back"
    known = (past.seal, *past.earlier)
    # If the list of digests is full, the replayed one may have been forgotten.
    if generation <= past.generation and (seal in known or len(known) >= MAX_SEALS):
        return "a removed record was replayed"
    return None


def _add_state(kind: Kind, past: _Past | None, generation: int, seal: bytes) -> _Past:
    """Return `past` updated with a record's new `generation` and ciphertext digest `seal`."""
    if past is None:
        return _Past(generation, seal)
    if seal == past.seal:
        return msgspec.structs.replace(past, generation=generation)
    if not kind.reuses_ids:
        return _Past(generation, seal)
    return _Past(generation, seal, (past.seal, *past.earlier)[: MAX_SEALS - 1])
