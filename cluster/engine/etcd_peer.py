"""Asks an etcd member about its cluster, even when the cluster has no majority.

Without a majority, etcd does not serve its gRPC clients. But it still responds to HTTPS requests on
its *peer* port, which is meant for the other members. The response may be outdated. It is used to
tell operators how many managers are still missing, and which cluster a member belongs to.

Source: the `/members` handler of etcd's peer listener, which returns the cluster id in a header.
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
    """The id and the members of an etcd cluster, as reported by one member."""

    cluster_id: str
    """etcd's cluster id, in hex."""
    voters: tuple[str, ...]
    """The host:port of every voting member of the etcd cluster."""
    names: Mapping[str, str] = field(default_factory=dict)
    """The name of every etcd member by host:port. A member that never started has the name ""."""


def fetch_view(peer_address: str, identity_pem: Path, ca_pem: bytes) -> PeerView:
    """Ask the etcd member at `peer_address` for its cluster's id and members. This call blocks.

    `identity_pem` is a file with the client certificate and private key. Both this certificate and
    the member's certificate must be issued by the CA in `ca_pem`. Raises Unavailable.
    """
    content, cluster_id = _fetch(peer_address, "/members", identity_pem, ca_pem)
    try:
        return PeerView(cluster_id, ()) if content is None else parse_view(content, cluster_id)
    except ValueError:
        raise Unavailable(_NO_RESPONSE) from None


def fetch_cluster_version(peer_address: str, identity_pem: Path, ca_pem: bytes) -> Minor | None:
    """Ask an etcd member for the cluster version: the oldest etcd version among all members.

    Returns None if the member reports no version. The parameters are the same as for `fetch_view`.
    """
    content, _ = _fetch(peer_address, "/version", identity_pem, ca_pem)
    match = re.search(rb'"etcdcluster": ?"([0-9.]+)"', content or b"")
    return parse_cluster_version(match[1].decode()) if match else None


def _fetch(
    peer_address: str, path: str, identity_pem: Path, ca_pem: bytes
) -> tuple[bytes | None, str]:
    """Send a GET request for `path` to an etcd member, and return (body, cluster id).

    The body is None if the HTTP status is not 200.
    """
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
    except OSError, http.client.HTTPException, ValueError:
        raise Unavailable(_NO_RESPONSE) from None
    return content if response.status == _OK else None, response.getheader(CLUSTER_HEADER, "")


def parse_view(content: bytes, cluster_id: str = "") -> PeerView:
    """Parse etcd's JSON response to `GET /members`. Raises ValueError if it is malformed."""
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
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ValueError("the answer does not list members") from None
