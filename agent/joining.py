"""Requests a node's first certificate, or a new one after its certificate has expired.

Both requests go to a manager's join listener. The digest in the join token proves the cluster's
identity before the token's secret is sent. Blocking: the command line calls it directly, the agent
in a thread. Source: ADR 0007.
"""

from base64 import b64encode
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgspec

from strongroom.agent.identity import AgentIdentity, DataDirectory, check_leaf
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.pki.trust_bundle import TIMEOUT_S, ProvenCluster, TrustBundle
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.answers import checked
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.system import Clock


class _Reply(msgspec.Struct, frozen=True, kw_only=True):
    """A manager's answer to a join or a return."""

    node_id: str
    trust_domain: str
    certificate_chain: tuple[bytes, ...]
    bundle: dict[str, Any]  # Any: TrustBundle.from_dict checks it
    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


def join(
    managers: Sequence[str], token: JoinToken, name: str, data: DataDirectory
) -> AgentIdentity:
    """Join with `token` at one of `managers` (host:port), and return the node's identity.

    Safe to repeat: a node that has already joined this cluster keeps its identity, and a request
    whose answer was lost is sent again with the same key. Raises PermissionDenied if this is not
    the token's cluster, AlreadyExists if the node belongs to another cluster or was removed from
    this one, TokenRefused or Unavailable.
    """
    check_name(name)
    data.prepare()
    joined = data.load_identity()
    if joined is not None:
        return _confirm(joined, token, data)
    cluster = ProvenCluster.prove(managers, token.root_digest)
    pending = data.pending_request()
    body = {"token": token.format(), "csr": _text(pending.csr), "name": name}
    reply, received = _read(cluster.ask("/v1/join", msgspec.json.encode(body)))
    received.verify(token.root_digest)
    identity = AgentIdentity(
        name=name,
        id=check_leaf(reply.certificate_chain, pending.key, received),
        key=pending.key,
        chain=reply.certificate_chain,
        bundle=received,
        managers=reply.managers,
        join_addresses=reply.join_addresses,
    )
    _settle(data, identity)
    return identity


def renew_expired(identity: AgentIdentity, data: DataDirectory) -> AgentIdentity:
    """Return the identity with a new certificate, if the old one has expired or is not valid yet.

    The request is signed with the old key. Raises PermissionDenied if the cluster refuses the node,
    which must then join again.
    """
    pending = data.pending_request()
    body = {
        "csr": _text(pending.csr),
        "certificate": _text(identity.chain[0]),
        "signature": _text(csr.sign_return_request(identity.key, pending.csr)),
    }
    cluster = ProvenCluster(identity.join_addresses, identity.id.trust_domain, identity.bundle)
    reply, bundle = _read(cluster.ask("/v1/return", msgspec.json.encode(body)))
    renewed = identity.with_certificate(pending.key, reply.certificate_chain, bundle)
    renewed = replace(renewed, managers=reply.managers, join_addresses=reply.join_addresses)
    _settle(data, renewed)
    return renewed


def _confirm(joined: AgentIdentity, token: JoinToken, data: DataDirectory) -> AgentIdentity:
    """Return the identity of a node that has joined, unless the cluster has removed it."""
    if joined.bundle.root_digest() != token.root_digest:
        raise errors.AlreadyExists(
            f"this node belongs to {joined.id.trust_domain}; name another data directory"
        )
    try:
        if joined.validity[1] <= Clock().now():
            return renew_expired(joined, data)
        _call(joined)
    except (errors.PermissionDenied, errors.Unauthenticated):
        raise errors.AlreadyExists(
            f"this machine is node {joined.name} ({joined.id.subject}), which was removed from the "
            f"cluster; stop its agent, delete {data.path}, and join again"
        ) from None
    except (errors.ClusterError, OSError):
        return joined  # no manager refuses it; its agent goes on trying
    return joined


def _call(joined: AgentIdentity) -> None:
    """Send a request without content as this node: a manager checks who sends it, then refuses it.

    Raises Evicted for a removed node. Nothing is issued.
    """
    answer = request(
        joined.managers,
        "POST",
        "/v1/issue",
        body=b"{}",
        headers={"content-type": "application/json"},
        context=client_context(joined.bundle.control, joined.chain_pem, joined.key_pem),
        trust_domain=joined.id.trust_domain,
        timeout_s=TIMEOUT_S,
    )
    checked(answer)


def _settle(data: DataDirectory, identity: AgentIdentity) -> None:
    # In this order: a crash in between leaves a request that is sent once more, but never loses the
    # key.
    data.save_identity(identity)
    data.settle_request()


def _read(answer: bytes) -> tuple[_Reply, TrustBundle]:
    try:
        reply = msgspec.json.decode(answer, type=_Reply)
    except UNDECODABLE:
        raise errors.MalformedMessage(
            "the response cannot be read; check that the address is a manager's join address"
        ) from None
    return reply, TrustBundle.from_dict(reply.bundle)


def _text(raw: bytes) -> str:
    return b64encode(raw).decode()
