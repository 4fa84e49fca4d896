"""The exercise `tampered-record`: find out what an attacker changed in the storage engine."""

import asyncio
import secrets
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import DATA, RANGE, TXN, EtcdChannel
from strongroom.lab.runtime.stage import Idea, Lab
from strongroom.lab.steps.unlocking import unlock_words
from strongroom.lab.tasks import files
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_SIZE = 60_000
_LABELS = 32
_PARTS = 4
_ROTATIONS = 8
_TIMEOUT_S = 10.0


def _set_up(lab: Lab) -> Facts:
    return damage_record(lab, secrets.choice(tuple(ENLARGEMENTS)))


def damage_record(lab: Lab, kind: str) -> Facts:
    """Simulate tampering: create a secret, and flip a bit in one of its stored records.

    `kind` selects the record: "secret" for the metadata, and "secret-value" for the value.
    Encryption hides which record is which. So the target is made the largest record, and is found
    by its size.
    """
    file = lab.value_file("harbour-map")
    file.touch(0o600)
    later = ENLARGEMENTS[kind](file)
    for verb, *words in (["create", str(file)], *later):
        lab.shell.run("strongroom", "secret", verb, "harbour-map", *words)
    if lab.storage.engine == "sqlite":
        _damage_largest_row(lab)
    else:
        asyncio.run(_damage_largest(lab.find_engine()))
    return {"kind": kind}


def _large_value(file: Path) -> list[list[str]]:
    file.write_text(secrets.token_hex(_SIZE // 2))
    return []


def _many_labels(file: Path) -> list[list[str]]:
    """Add the labels in parts, because one audit entry for all would be the largest record.

    The stored response of the last part has all labels too, so versions make up the difference.
    """
    file.write_text("here be dragons")
    labels = [f"{number:0>64}={secrets.token_hex(64)}" for number in range(_LABELS)]
    parts = (labels[first::_PARTS] for first in range(_PARTS))
    # The current value again would add no version, so two values take turns.
    other = file.with_name(f"{file.name}.other")
    other.touch(0o600)
    other.write_text("here be monsters")
    rotations = [["rotate", str(other)], ["rotate", str(file)]] * (_ROTATIONS // 2)
    return [*(["label", *part] for part in parts), *rotations]


ENLARGEMENTS = {"secret-value": _large_value, "secret": _many_labels}
"""The functions that make a record unusually large, by kind of record.

`damage_record` finds its encrypted target by size. Each function writes the value's file, and
returns the verb and the arguments of each `secret` command that follows `secret create`.
"""


async def _damage_largest(socket: Path) -> None:
    """Flip one bit of the largest record in etcd."""
    channel = EtcdChannel(socket)
    try:
        request = pb.RangeRequest(key=DATA, range_end=bytes([DATA[0] + 1]))
        reply = await channel.ask(RANGE, request, timeout_s=_TIMEOUT_S)
        found = max(reply.kvs, key=lambda entry: len(entry.value))
        changed = bytearray(found.value)
        changed[-1] ^= 1
        put = pb.RequestOp(request_put=pb.PutRequest(key=found.key, value=bytes(changed)))
        await channel.ask(TXN, pb.TxnRequest(success=[put]), timeout_s=_TIMEOUT_S)
    finally:
        await channel.close()


def _damage_largest_row(lab: Lab) -> None:
    """Flip one bit of the largest record in SQLite, and restart the manager so that it notices."""
    (name,) = lab.managers
    lab.processes.stop(name)
    with closing(sqlite3.connect(lab.find_engine())) as database, database:
        row, value = database.execute(
            "SELECT rowid, value FROM record WHERE superseded IS NULL ORDER BY length(value) DESC"
        ).fetchone()
        changed = value[:-1] + bytes([value[-1] ^ 1])
        database.execute("UPDATE record SET value = ? WHERE rowid = ?", (changed, row))
    lab.start_managers(name)
    lab.shell.run(*unlock_words(lab, name), stdin=lab.layout.unlock_key)


def _find_faults(lab: Lab, facts: Facts) -> Iterator[str]:
    found = files.read_answer(lab.layout.task / "found").split()
    if set(found) != {facts["kind"]}:
        yield "`found` does not name the kind of record that was changed"


TASK = Task(
    name="tampered-record",
    title="Find the tampered record",
    idea=Idea.ENCRYPTION,
    difficulty=Difficulty.MEDIUM,
    minutes=10,
    text="""An attacker was root on m1 for a minute, and wrote directly to the storage engine,
    bypassing the manager. Which kind of record did they change? Write only the kind, as the cluster
    spells it, to the file `found`.""",
    steps=(
        Step(
            "name the kind of record",
            _find_faults,
            hints=(
                "`strongroom status` says what the manager noticed.",
                "`strongroom audit --help`: one command compares all records with the audit log.",
            ),
        ),
    ),
    lesson="""Each record's encryption covers its key and version, and the audit log is a hash
    chain, so changing, moving or replaying a record is detected. Without the keys, an attacker can
    only destroy a record. The manager refuses every request that needs the damaged record, because
    it could be a revocation, and serves all other requests. No command repairs the record: recover
    from another manager or from a backup.""",
    set_up=_set_up,
)
