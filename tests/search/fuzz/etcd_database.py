"""The fuzz target for the parser of etcd's database file.

The seed input contains every type of database page that the parser reads.
"""

import io
import struct
from typing import Final

from strongroom.cluster.engine.etcd_data import meta_checksum, read_stored_cluster
from tests.search.fuzz.target import Target

PAGE_BYTES: Final = 128


def _pack_page(kind: int, count: int, content: bytes) -> bytes:
    return struct.pack("=QHHI", 0, kind, count, 0) + content


def _pack_meta(transaction: int, root: int) -> bytes:
    content = struct.pack("=IIIIQQQQQ", 0xED0CDAED, 2, PAGE_BYTES, 0, root, 0, 0, 0, transaction)
    return _pack_page(4, 0, content + struct.pack("=Q", meta_checksum(content)))


def _pack_leaf(key: bytes, value: bytes) -> bytes:
    return _pack_page(2, 1, struct.pack("=IIII", 0, 16, len(key), len(value)) + key + value)


def _pack_branch(*children: int) -> bytes:
    return _pack_page(1, len(children), b"".join(struct.pack("=8xQ", child) for child in children))


def build_database(members_root: int = 8) -> bytes:
    """Build a minimal etcd database file, and return its bytes.

    The file has two transactions. The older has cluster version 3.4, and the newer has 3.5.

    `members_root` is the page on which the list of members starts. The default gives a valid file.
    Pass 7 to get a corrupt file, in which that page points to itself.
    """
    pages = (
        _pack_meta(8, root=2),
        _pack_meta(9, root=3),
        _pack_branch(4, 6),
        _pack_branch(5, 6),
        _pack_leaf(b"cluster", bytes(16) + _pack_leaf(b"clusterVersion", b"3.4.0")),
        _pack_leaf(b"cluster", bytes(16) + _pack_leaf(b"clusterVersion", b"3.5.0")),
        _pack_leaf(b"members", struct.pack("=Q8x", members_root)),
        _pack_branch(7),  # a loop
        _pack_leaf(b"1", b'{"name":"m1","peerURLs":["https://c4n4ry77:1"]}'),
    )
    return b"".join(page.ljust(PAGE_BYTES, b"\0") for page in pages)


TARGETS: Final = (
    Target(
        "etcd-database",
        lambda data: read_stored_cluster(io.BytesIO(data)),
        (build_database(),),
        declared=(ValueError,),
    ),
)
