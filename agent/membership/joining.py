"""Requests a node's first certificate, or a replacement for an expired certificate.

Both requests go to a manager's join port. A join token contains a secret and the digest of the
cluster's root CA. The node first uses the digest to authenticate the manager. Only then does it
send the secret.

The functions here block, so the running agent calls them in a thread. Source: ADR 0007.
"""

from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import msgspec
from cryptography import x509

from strongroom.agent.membership.identity import (
    AgentIdentity,
    DataDirectory,
    PendingRequest,
    check_leaf,
)
from strongroom.agent.membership.manager_addresses import ReachedAddresses
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.pki.trust_bundle import TIMEOUT_S, ProvenCluster, TrustBundle
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.addresses import API_PORT, JOIN_PORT, Address
from strongroom.cluster.protocol.api import enrolment as api
from strongroom.cluster.protocol.api.agents import issue_secret
from strongroom.cluster.protocol.certificate_dates import describe_dates
from strongroom.cluster.protocol.failover import Failover
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.responses import checked

TRUST_ADVICE: Final = (
    "create a token with `strongroom node trust NAME`, and run `strongroom-agent trust` on the node"
)
_REJOIN_PAGE: Final = "docs/how-to/undo.md#a-removed-node"
REJOIN_ADVICE: Final = f"if the manager was reinstalled without a backup, see {_REJOIN_PAGE}"
_PORTS: Final = range(1, 65_536)


@dataclass(frozen=True, slots=True)
class Reply:
    """A manager's reply to a node that asked for a certificate.

    Besides the certificate, it has the managers' API addresses (`managers`) and join addresses.
    """

    certificate_chain: tuple[bytes, ...]
    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


def join(
    managers: Sequence[str], token: JoinToken, name: str, data: DataDirectory
) -> AgentIdentity:
    """Join a cluster with `token` through one of `managers`, and return the node's identity.

    The call is safe to repeat. A node that has already joined keeps its identity. If a response was
    lost, the node reuses the same private key.

    Raises PermissionDenied if the manager does not belong to the token's cluster. Raises
    AlreadyExists if the node belongs to another cluster, or has been removed from the cluster. May
    also raise TokenRefused or Unavailable.
    """
    check_name(name)
    data.prepare()
    joined = data.load_identity()
    if joined is not None:
        return _confirm_membership(joined, managers, token, data)
    cluster = ProvenCluster.prove(managers, token.root_digest)
    pending = data.pending_request()
    body = api.NodeJoinRequest(token=token.format(), csr=pending.csr, name=name)
    reply, received = read_reply(cluster.send(api.join_node(body=body)))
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
    ReachedAddresses(data).save_joined(cluster.addresses[0], identity)
    save_new_identity(data, identity)
    return identity


def update_address(managers: Sequence[str], data: DataDirectory) -> str:
    """Give a node that has already joined a new address for reaching its cluster.

    `managers` lists join addresses to try. The first one that responds is saved and returned. The
    node does not need a valid certificate for this.

    Raises NotFound if the node has not joined, PermissionDenied if the node does not trust the
    manager's certificate, and Unavailable if no manager responds.
    """
    identity = data.fetch_identity()
    data.prepare()
    refusal = errors.PermissionDenied(
        f"{' or '.join(managers)} is no manager that this node trusts; check the address and the "
        f"clocks; if the cluster's authorities were replaced, {TRUST_ADVICE}, with "
        f"`--manager {managers[0]}`; {REJOIN_ADVICE}"
    )
    try:
        address = ProvenCluster.prove(managers, identity.bundle.root_digest()).addresses[0]
    except errors.PermissionDenied:
        raise refusal from None
    # Anybody can serve the public bundle. Only the handshake proves a manager.
    trusted = _with_renewed_authorities(identity.bundle, [address])
    try:
        ProvenCluster([address], identity.id.trust_domain, trusted).send(api.read_trust_bundle())
    except errors.Unreachable as error:
        is_foreign = error.is_untrusted and not error.is_out_of_time
        raise (refusal if is_foreign else error) from None
    ReachedAddresses(data).save_joined(address, identity)
    return address


def renew_expired(identity: AgentIdentity, data: DataDirectory) -> AgentIdentity:
    """Renew the node's expired certificate, then save and return the new identity.

    Raises PermissionDenied if the cluster refuses the node.
    """
    addresses = load_join_addresses(identity, data)
    renewed = request_return(identity, data.pending_request(), addresses, Clock())
    save_new_identity(data, renewed)
    return renewed


def request_return(
    identity: AgentIdentity, pending: PendingRequest, addresses: Sequence[str], clock: Clock
) -> AgentIdentity:
    """Get a new certificate for a node whose certificate is expired or not valid yet.

    This lets the node return to the cluster. `pending` has the new key and its signing request. The
    node signs the request with its old key, and sends it to a join address in `addresses`. The
    result is the node's new identity.

    A manager's clock may be wrong, so managers are tried until one issues a certificate that is
    valid now. Failing that, the last certificate received is used. Raises PermissionDenied if the
    cluster refuses the node.
    """
    signature = csr.sign_return_request(identity.key, pending.csr)
    body = api.ReturnRequest(csr=pending.csr, certificate=identity.chain[0], signature=signature)
    trusted = _with_renewed_authorities(identity.bundle, addresses)
    cluster = ProvenCluster(addresses, identity.id.trust_domain, trusted)
    failover, failures = Failover(addresses), list[errors.ClusterError]()
    renewed = None
    for _ in identity.managers:
        try:
            response = cluster.send(api.renew_expired_node(body=body), failover=failover)
        except errors.Evicted:
            raise
        except errors.ClusterError as error:
            failures.append(error)
        else:
            reply, bundle = read_reply(response)
            renewed = identity.with_certificate(pending.key, reply.certificate_chain, bundle)
            renewed = replace(renewed, managers=reply.managers, join_addresses=reply.join_addresses)
            if renewed.validity[0] <= clock.now() < renewed.validity[1]:
                break
        failover.move_on()
        if not failover.untried:
            break
    if renewed is None:
        raise failures[0]
    return renewed


def describe_validity(identity: AgentIdentity, clock: Clock) -> str:
    """Format the node certificate's validity period and the current time for an error message."""
    begins, ends = identity.validity
    return describe_dates(begins.timestamp(), ends.timestamp(), clock.now_s())


def load_join_addresses(
    identity: AgentIdentity, data: DataDirectory, managers: Sequence[str] = ()
) -> tuple[str, ...]:
    """Return the managers' join addresses, in the order in which the node should try them.

    The result includes the addresses in `identity`, and fallbacks that are saved in `data`. To put
    certain managers first, pass their API addresses as `managers`.
    """
    reached = ReachedAddresses(data)
    preferred = return_addresses(identity, managers)
    fallbacks = return_addresses(identity, reached.load_fallbacks(identity))
    return tuple(dict.fromkeys((*preferred, *reached.load_joined(), *fallbacks)))


def return_addresses(identity: AgentIdentity, managers: Sequence[str]) -> tuple[str, ...]:
    """Return the join addresses at which a locked-out node can ask for a new certificate.

    `managers` has the API addresses of the managers to try first. The join addresses in `identity`
    follow.

    If a manager's join port is unknown, several likely ports are returned. Guessing is safe because
    TLS authenticates the manager.
    """
    known = dict(zip(identity.managers, identity.join_addresses, strict=False))
    ports = [
        (Address.parse(api, API_PORT).port, Address.parse(join, JOIN_PORT).port)
        for api, join in known.items()
    ]
    found: list[str] = []
    for manager in managers:
        if manager in known:
            found.append(known[manager])
            continue
        host, port = Address.parse(manager, API_PORT)
        guesses = (*(port + join - api for api, join in ports), *(join for _, join in ports))
        found += [
            str(Address(host, guess))
            for guess in (*guesses, JOIN_PORT)
            if guess != port and guess in _PORTS
        ]
    return tuple(dict.fromkeys((*found, *identity.join_addresses)))


def _with_renewed_authorities(bundle: TrustBundle, addresses: Sequence[str]) -> TrustBundle:
    """Return `bundle`, with renewed certificates for its control CAs if any have expired.

    They are fetched from a manager at one of `addresses`. Only public keys that the node already
    trusts are accepted. The root CA's signature is not enough for a new key (ADR 0020). Raises
    PermissionDenied if the manager offers no trusted key.
    """
    known = [x509.load_der_x509_certificate(der) for der in bundle.control]
    if all(Clock().now() < authority.not_valid_after_utc for authority in known):
        return bundle
    offered = ProvenCluster.prove(addresses, bundle.root_digest()).bundle
    keys = [authority.public_key() for authority in known]
    renewed = tuple(
        der for der in offered.control if x509.load_der_x509_certificate(der).public_key() in keys
    )
    if not renewed:
        raise errors.PermissionDenied(
            f"this node trusts no authority of the cluster; {TRUST_ADVICE}"
        )
    return msgspec.structs.replace(bundle, control=renewed)


def _confirm_membership(
    joined: AgentIdentity, managers: Sequence[str], token: JoinToken, data: DataDirectory
) -> AgentIdentity:
    """Handle a repeated join: check that the node is still a member, and return its identity.

    `joined` is the identity from the earlier join. Raises AlreadyExists if `token` is for a
    different cluster, or if the cluster now refuses the node.
    """
    if joined.bundle.root_digest() != token.root_digest:
        raise errors.AlreadyExists(
            f"this machine is node {joined.name} of {joined.id.trust_domain}, and the token is of "
            "another cluster, which may have the same name; if the manager was reinstalled, stop "
            f"the agent, delete {data.path}, and join again, which deletes its services' files: "
            f"see {_REJOIN_PAGE}; if the cluster only has a new root CA, {TRUST_ADVICE}"
        )
    with suppress(errors.ClusterError, OSError):  # the node may still reach a known address
        update_address(managers, data)
    try:
        if joined.validity[1] <= Clock().now():
            return renew_expired(joined, data)
        _probe_as_node(joined, ReachedAddresses(data).load_fallbacks(joined))
    except errors.Evicted:
        raise errors.AlreadyExists(
            f"this machine is node {joined.name} ({joined.id.subject}), which was removed from the "
            f"cluster; stop its agent, delete {data.path}, and join again"
        ) from None
    except errors.PermissionDenied, errors.Unauthenticated:
        raise errors.AlreadyExists(
            f"this machine is node {joined.name} ({joined.id.subject}), which the cluster refuses; "
            f"if `strongroom node ls` lists it, {TRUST_ADVICE}; if it was removed from the "
            f"cluster, stop its agent, delete {data.path}, and join again; that deletes its "
            "services' files, so if it joined after a manager's snapshot or backup, first save "
            f"them: see {errors.REVERTED_PAGE}"
        ) from None
    except errors.ClusterError, OSError:
        return joined  # no manager refuses it; its agent goes on trying
    return joined


def _probe_as_node(joined: AgentIdentity, fallbacks: Sequence[str]) -> None:
    """Test whether the managers still accept the node's certificate, which is in `joined`.

    The test is an empty request, which fetches no secret. `fallbacks` are extra manager addresses
    to try. Raises Evicted if the node was removed from the cluster.
    """
    response = request(
        (*joined.managers, *fallbacks),
        issue_secret.method,
        issue_secret.path,
        body=b"{}",
        headers={"content-type": "application/json"},
        context=client_context(joined.bundle.control, joined.chain_pem, joined.key_pem),
        trust_domain=joined.id.trust_domain,
        timeout_s=TIMEOUT_S,
    )
    checked(response)


def save_new_identity(data: DataDirectory, identity: AgentIdentity) -> None:
    """Save the node's new key and certificate, and delete the saved signing request."""
    # In this order: a crash in between leaves a request that is sent once more, but never loses the
    # key.
    data.save_identity(identity)
    data.remove_pending_request()


def read_reply(response: api.NodeEnrolment) -> tuple[Reply, TrustBundle]:
    """Decode a manager's response to a node's certificate request.

    The returned CA bundle is not verified yet. Raises MalformedMessage if decoding fails.
    """
    try:
        chain = tuple(b64decode(der, validate=True) for der in response["certificate_chain"])
        reply = Reply(chain, tuple(response["managers"]), tuple(response["join_addresses"]))
        bundle = response["bundle"]
    except errors.MalformedMessage, ValueError:
        raise errors.MalformedMessage(
            "the response cannot be read; check that the address is a manager's join address"
        ) from None
    return reply, TrustBundle.from_dict(bundle)
