"""Reads the storage engine directly, and searches its keys and values for plaintext.

    engine_keys ETCD_SOCKET|SQLITE_FILE NEEDLE_FILE ...

Each NEEDLE_FILE contains one text to search for. The program prints the sizes of the stored
records, and then the number of matches for each text.

To prove that the search works, it also looks for "strongroom/keyring". That is the only record name
stored in plaintext. The exit code is 0 if this name is the only match.
"""

import asyncio
import sqlite3
import sys
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import CAMPAIGN, DATA, RANGE, REQUEST, EtcdChannel

_TIMEOUT_S = 10.0
KEYRING = b"strongroom/keyring"
_GROUP = 16
_SHOWN_GROUPS = 40
Stored = list[tuple[bytes, bytes]]


async def read_etcd(socket: Path) -> Stored:
    """Return all key-value pairs of the etcd server that listens on `socket`."""
    channel = EtcdChannel(socket)
    try:
        request = pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
        reply = await channel.ask(RANGE, request, timeout_s=_TIMEOUT_S)
    finally:
        await channel.close()
    return [(entry.key, entry.value) for entry in reply.kvs]


def read_sqlite(file: Path) -> Stored:
    """Return the current rows of a SQLite store as key-value pairs, with keys as in etcd."""
    queries = {
        DATA: "SELECT key, value FROM record WHERE superseded IS NULL",
        REQUEST: "SELECT id, x'' FROM request",
        CAMPAIGN: "SELECT name, CAST(holder AS BLOB) FROM duty",
    }
    with closing(sqlite3.connect(f"{file.absolute().as_uri()}?mode=ro", uri=True)) as database:
        return [
            (keyspace + key, value)
            for keyspace, query in queries.items()
            for key, value in database.execute(query)
        ]


def read_engine(source: Path) -> Stored:
    """Return all key-value pairs from `source`, which is a SQLite file or an etcd socket."""
    return read_sqlite(source) if source.is_file() else asyncio.run(read_etcd(source))


def list_records(stored: Stored) -> Stored:
    """Return the pairs in `stored` that are encrypted records, except for the keyring.

    The prefix `DATA` is removed from the returned keys.
    """
    return [
        (key.removeprefix(DATA), value)
        for key, value in stored
        if key.startswith(DATA) and key != DATA + KEYRING
    ]


def show(stored: Stored) -> None:
    """Print the number and sizes of the records, grouped by key prefix."""
    groups: dict[bytes, Counter[int]] = defaultdict(Counter)
    for key, value in list_records(stored):
        groups[key[:_GROUP]][len(value)] += 1
    sys.stdout.write("KEY BEGINS WITH   RECORDS  SIZES (BYTES x RECORDS)\n")
    for prefix, sizes in sorted(groups.items(), key=lambda item: -item[1].total())[:_SHOWN_GROUPS]:
        summary = ", ".join(f"{size} x {count}" for size, count in sorted(sizes.items()))
        sys.stdout.write(f"{prefix.hex()[:16]}  {sizes.total():<7}  {summary}\n")
    for keyspace, what in ((REQUEST, "request ids"), (CAMPAIGN, "campaigns")):
        count = sum(key.startswith(keyspace) for key, _value in stored)
        sys.stdout.write(f"not sealed: {what}: {count}\n")


def describe_matches(stored: Stored, needle: bytes) -> str:
    """Describe how many keys and values contain `needle`."""
    in_keys = sum(needle in key for key, _value in stored)
    in_values = sum(needle in value for _key, value in stored)
    return f"in {in_keys} keys, in {in_values} values" if in_keys + in_values else "nowhere"


def main(engine: str, *files: str) -> int:
    """Print record statistics, and search the storage engine for the contents of `files`."""
    stored = read_engine(Path(engine))
    show(stored)
    found = {file: describe_matches(stored, Path(file).read_bytes().strip()) for file in files}
    for file, where in found.items():
        sys.stdout.write(f"{Path(file).name:<24} {where}\n")
    fixed = describe_matches(stored, KEYRING)
    sys.stdout.write(f"{KEYRING.decode():<24} {fixed}\n")
    good = fixed == "in 1 keys, in 0 values" and set(found.values()) == {"nowhere"}
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
