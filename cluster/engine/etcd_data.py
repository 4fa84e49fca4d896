"""Reads the cluster version and the members from etcd's data directory, and changes nothing.

Before a manager starts etcd, it must know whether the installed version of etcd may open the data
(`etcd_version`). etcd's own programs cannot be used for this check: the server opens the data for
writing, and the read-only tools might not be installed. So this module parses the database file
itself.

The database is a bbolt file: a B+ tree of named *buckets*, each of which is another tree. Only the
pages needed for two small buckets are read, never one of Strongroom's records. If the file is
damaged, the version and members are treated as unknown, and etcd reports the damage when it starts.

Source: bbolt's file format, version 2; etcd's buckets `cluster` and `members`.
"""

import json
import os
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

from strongroom.cluster.engine.etcd_version import Minor, parse_cluster_version

DATABASE: Final = Path("member/snap/db")
_MAGIC: Final = 0xED0CDAED
_FORMAT: Final = 2
_PAGE: Final = struct.Struct("=8xHHI")
"""The layout of a bbolt page header: page type, number of elements, number of overflow pages."""
_META: Final = struct.Struct("=16xIII4xQ24xQQ")
"""The layout of a bbolt meta page: magic, format, page size, root page, transaction, checksum."""
_BRANCH: Final = struct.Struct("=8xQ")
"""The layout of an element in a bbolt branch page. Only the child's page number is read."""
_LEAF: Final = struct.Struct("=4xIII")
"""The layout of an element in a bbolt leaf page: key offset, key size and value size."""
_BUCKET: Final = struct.Struct("=Q8x")
"""The binary layout of a bbolt bucket's header, which gives the bucket's root page.

A page number of 0 means that the bucket is small, and its entries directly follow the header.
"""
_BRANCH_PAGE: Final = 1
_LEAF_PAGE: Final = 2
_READ_LIMIT: Final = 1 << 20
"""The maximum number of bytes to read from etcd's database, in case its tree is damaged."""


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """The cluster version and the list of members, as stored in an etcd member's database."""

    version: Minor | None = None
    peers: Mapping[str, str] = field(default_factory=dict)
    """The host:port of every etcd member, including the local member, by member name."""


def load_stored_cluster(data_dir: Path) -> StoredCluster:
    """Read the cluster version and members from etcd's data directory, with blocking I/O.

    Returns an empty `StoredCluster` if the database cannot be read.
    """
    try:
        with (data_dir / DATABASE).open("rb") as file:
            return read_stored_cluster(file)
    except OSError, ValueError:
        return StoredCluster()


def read_stored_cluster(file: BinaryIO) -> StoredCluster:
    """Read the cluster version and members from etcd's database. Raises ValueError if damaged."""
    try:
        database = _Database(file)
        version = database.read_bucket(b"cluster").get(b"clusterVersion", b"").decode()
        members = [json.loads(text) for text in database.read_bucket(b"members").values()]
        peers = {
            str(member.get("name", "")): member["peerURLs"][0].removeprefix("https://")
            for member in members
        }
    except struct.error, ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ValueError("etcd's database cannot be read") from None
    return StoredCluster(parse_cluster_version(version), peers)


class _Database:
    """A bbolt file, as of its last complete transaction."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._size = file.seek(0, os.SEEK_END)
        self._bytes_left = _READ_LIMIT
        # Transactions write to the first two pages in turn; a crash may have torn one of them.
        first = self._read_meta(0)
        second = self._read_meta(first[1] if first else os.sysconf("SC_PAGE_SIZE"))
        # The tuples begin with the transaction's number, so this is the newer of the intact pages.
        _, self._page_size, root = max(meta for meta in (first, second) if meta)
        self._buckets = dict(self._read_entries(self._read_page(root)))

    def read_bucket(self, name: bytes) -> dict[bytes, bytes]:
        """Return the keys and values of a bucket."""
        bucket = self._buckets[name]
        (root,) = _BUCKET.unpack_from(bucket)
        return dict(self._read_entries(self._read_page(root) if root else bucket[_BUCKET.size :]))

    def _read_meta(self, offset: int) -> tuple[int, int, int] | None:
        """Return (transaction id, page size, root page) from the bbolt meta page at `offset`.

        Returns None if the page is damaged.
        """
        page = self._read(offset, _META.size)
        magic, version, page_size, root, transaction, checksum = _META.unpack(page)
        if (magic, version, checksum) != (_MAGIC, _FORMAT, meta_checksum(page[_PAGE.size : -8])):
            return None
        return transaction, page_size, root

    def _read_entries(self, page: bytes) -> Iterator[tuple[bytes, bytes]]:
        kind, count, _ = _PAGE.unpack_from(page)
        for at in range(_PAGE.size, _PAGE.size + count * _LEAF.size, _LEAF.size):
            if kind == _BRANCH_PAGE:
                yield from self._read_entries(self._read_page(*_BRANCH.unpack_from(page, at)))
            elif kind == _LEAF_PAGE:
                distance, key_size, value_size = _LEAF.unpack_from(page, at)
                self._count_bytes(key_size + value_size)
                value_at = at + distance + key_size
                yield page[at + distance : value_at], page[value_at : value_at + value_size]

    def _read_page(self, number: int) -> bytes:
        offset = number * self._page_size
        _, _, further = _PAGE.unpack(self._read(offset, _PAGE.size))
        return self._read(offset, (1 + further) * self._page_size)

    def _read(self, offset: int, size: int) -> bytes:
        self._count_bytes(size)
        self._file.seek(min(offset, self._size))
        return self._file.read(size)

    def _count_bytes(self, size: int) -> None:
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise ValueError("the tree is too large")


def meta_checksum(content: bytes) -> int:
    """Return the checksum (64-bit FNV-1a) of a meta page, which is a bbolt file's header.

    A wrong checksum reveals a page that was only partly written.
    """
    value = 0xCBF29CE484222325
    for byte in content:
        value = (value ^ byte) * 0x100000001B3 % (1 << 64)
    return value
