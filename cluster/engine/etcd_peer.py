"""Requests to the peer listener of an etcd member. They need no gRPC.

Without a quorum etcd serves no client; then `fetch_view` asks a peer listener for the members. A
member's own view may be old. It is used to tell operators how many managers are still missing, and
which cluster a member belongs to. Source: the `/members` handler of etcd's peer listener, which
names the cluster in a header.
"""

import contextlib
import http.client
import json
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from strongroom.cluster.engine.etcd_version import Minor, parse_cluster_version
from strongroom.cluster.protocol.errors import Unavailable

SCHEME: Final = "https://"
TIMEOUT_S = 2.0
MAX_RESPONSE_BYTES = 1_000_000
CLUSTER_HEADER = "X-Etcd-Cluster-ID"
_OK = 200
_NO_RESPONSE = "the storage engine does not answer; see the manager's log"


@dataclass(frozen=True, slots=True)
class PeerView:
    """One member's view of its cluster."""

    cluster_id: str
    """etcd's cluster id, in hex."""
    voters: tuple[str, ...]
    """host:port of every voter."""
    names: Mapping[str, str] = field(default_factory=dict)
    """The name of every member by its host:port; empty for one that has never started."""


def fetch_view(peer_address: str, identity_pem: Path, ca_pem: bytes) -> PeerView:
    """Return the view of the member at `peer_address`. Blocking.

    `identity_pem`: certificate and key issued by the engine CA; the member must present a
    certificate of the same CA. Raises Unavailable.
    """
    content, cluster_id = _fetch(peer_address, "/members", identity_pem, ca_pem)
    try:
        return PeerView(cluster_id, ()) if content is None else parse_view(content, cluster_id)
    except ValueError:
        raise Unavailable(_NO_RESPONSE) from None


def fetch_cluster_version(peer_address: str, identity_pem: Path, ca_pem: bytes) -> Minor | None:
    """Return the cluster version that a member reports, if any. See `fetch_view` for arguments."""
    content, _ = _fetch(peer_address, "/version", identity_pem, ca_pem)
    match = re.search(rb'"etcdcluster": ?"([0-9.]+)"', content or b"")
    return parse_cluster_version(match[1].decode()) if match else None


def _fetch(
    peer_address: str, path: str, identity_pem: Path, ca_pem: bytes
) -> tuple[bytes | None, str]:
    """Return the body of a peer listener's response, None for an error, and its cluster id."""
    context = ssl.create_default_context(cadata=ca_pem.decode("ascii"))
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # for etcd's older releases
    host, _, port = peer_address.rpartition(":")
    try:
        context.load_cert_chain(identity_pem)
        connection = http.client.HTTPSConnection(
            host.strip("[]"), int(port), timeout=TIMEOUT_S, context=context
        )
        with contextlib.closing(connection):
            connection.request("GET", path)
            response = connection.getresponse()
            content = response.read(MAX_RESPONSE_BYTES)
    except (OSError, http.client.HTTPException, ValueError):
        raise Unavailable(_NO_RESPONSE) from None
    return content if response.status == _OK else None, response.getheader(CLUSTER_HEADER, "")


def parse_view(content: bytes, cluster_id: str = "") -> PeerView:
    """Return the members in a member's response. Raises ValueError if it is malformed."""
    try:
        members = {
            str(member["peerURLs"][0]).removeprefix(SCHEME): member
            for member in json.loads(content)
        }
        return PeerView(
            cluster_id,
            tuple(address for address, member in members.items() if not member.get("isLearner")),
            {address: str(member.get("name", "")) for address, member in members.items()},
        )
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise ValueError("the answer does not list members") from None
