"""Uses a trust token to replace a node's key, certificate and trusted CAs, but not its id.

The token is enough to authenticate the cluster. So this works even if the root CA and the managers'
addresses have changed.

`strongroom-agent trust` first prepares the new identity in a subdirectory. It cannot replace the
old identity directly, because a running agent could overwrite it during a renewal. The steps are:

1. The command saves a new key in the subdirectory, and requests a certificate.
2. It saves the cluster's incarnation there, and then the new identity.
3. The process that has locked the data directory moves the identity into place.

After a crash in step 1 or 2, the command can be repeated with the same token. After a later crash,
the agent does step 3 at its next start.

This module does blocking I/O. Source: docs/how-to/nodes.md#return-a-node.
"""

from collections.abc import Sequence
from typing import Final

from strongroom.agent.membership.identity import AgentIdentity, DataDirectory, check_leaf
from strongroom.agent.membership.joining import load_join_addresses, read_reply
from strongroom.agent.membership.manager_addresses import ReachedAddresses
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.trust_bundle import ProvenCluster
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import enrolment as api
from strongroom.cluster.protocol.ids import Incarnation
from strongroom.cluster.protocol.wire import RevisionPair

_SUBDIRECTORY: Final = "trust"


class TrustHandover:
    """Passes a new identity from `strongroom-agent trust` to the agent."""

    def __init__(self, data: DataDirectory) -> None:
        self._data = data
        self._next = DataDirectory(data.path / _SUBDIRECTORY)

    @property
    def is_pending(self) -> bool:
        """Whether a new node identity is waiting to be installed."""
        return self._next.has_identity

    def request(
        self, token: JoinToken, addresses: Sequence[str] = (), name: str = ""
    ) -> AgentIdentity:
        """Exchange a trust token for a new node identity, and save it for `install`.

        `addresses` lists managers as host:port, and defaults to the stored addresses. The call is
        safe to repeat after a lost response.

        A new machine can take the place of a lost node. It must pass that node's `name` and also
        `addresses`, or NotFound is raised.

        Raises AlreadyExists if this machine has joined under another name. Raises PermissionDenied
        if the token is not for this node, and Unavailable if no manager can handle the request.
        """
        old = self._data.load_identity()
        if old is None and not (name and addresses):
            raise errors.NotFound(
                "this node has not joined; run `strongroom-agent join`, or to take the place of a "
                "node whose machine is lost, add --name NAME and --manager HOST"
            )
        if old is not None and name not in {"", old.name}:
            raise errors.AlreadyExists(f"this machine is already node {old.name}; leave out --name")
        self._data.prepare()
        self._next.prepare()
        if old is not None and not addresses:
            addresses = load_join_addresses(old, self._data)
        cluster = ProvenCluster.prove(addresses, token.root_digest)
        if old is not None and cluster.trust_domain != old.id.trust_domain:
            raise errors.PermissionDenied(
                f"the token is of {cluster.trust_domain}, but this node belongs to "
                f"{old.id.trust_domain}; use `strongroom-agent join` with another data directory"
            )
        with self._next.locked("another `strongroom-agent trust` is running; wait for it"):
            identity, incarnation = self._fetch_certificate(cluster, token, old, name)
            ReachedAddresses(self._data).save_joined(cluster.addresses[0], identity)
            self._next.save_highest(RevisionPair(*incarnation, 0))
            self._next.save_identity(identity)
            self._next.remove_pending_request()
        return identity

    def _fetch_certificate(
        self, cluster: ProvenCluster, token: JoinToken, old: AgentIdentity | None, name: str
    ) -> tuple[AgentIdentity, tuple[int, str]]:
        pending = self._next.pending_request()
        stated_name = name if old is None else old.id.subject
        body = api.TrustRequest(token=token.format(), csr=pending.csr, node_id=stated_name)
        try:
            response = cluster.send(api.spend_trust_token(body=body))
        except errors.PermissionDenied as error:
            if type(error) is errors.PermissionDenied:  # the token is good, but not with this key
                self._next.remove_pending_request()
            raise
        reply, bundle = read_reply(response)
        bundle.verify(token.root_digest)
        match response.get("incarnation"):
            case [int(counter), str(unique)] if bundle.root_digest() == token.root_digest:
                incarnation = counter, unique
            case _:
                raise errors.MalformedMessage(
                    "the response is not one to a trust token; check the address"
                )
        certified = check_leaf(reply.certificate_chain, pending.key, bundle)
        if old is not None and certified != old.id:
            raise errors.PermissionDenied("the new certificate names another node; check the token")
        identity = AgentIdentity(
            name=name if old is None else old.name,
            id=certified,
            key=pending.key,
            chain=reply.certificate_chain,
            bundle=bundle,
            managers=reply.managers,
            join_addresses=reply.join_addresses,
        )
        return identity, incarnation

    def install(self) -> AgentIdentity | None:
        """Install the node's pending new identity and return it, or return None if none is ready.

        The calling process must have locked the data directory.
        """
        if not self.is_pending:
            return None
        try:
            with self._next.locked():
                return self._install()
        except errors.AlreadyExists:
            return None  # the command is still writing

    def _install(self) -> AgentIdentity | None:
        identity, trusted = self._next.load_identity(), self._next.load_highest()
        if identity is None or trusted is None:
            return None
        highest = self._data.load_highest()
        if highest is not None:
            self._data.save_highest(superseded_by(trusted, highest))
        # The key of an unfinished renewal is as old as the one that is replaced.
        self._data.remove_pending_request()
        self._data.save_identity(identity)
        self._next.remove_pending_request()
        self._next.remove_identity()
        return identity


def superseded_by(trusted: RevisionPair, highest: RevisionPair) -> RevisionPair:
    """Return the node's `highest` revision, reset if the node would reject the real cluster.

    `trusted` is the revision of the real cluster, which a trust token has authenticated. The node
    may have been connected to a restored copy of that cluster, such as a thief's. The copy has a
    later incarnation, so the real cluster would look outdated.

    A reset sets the revision to zero, but retains the incarnation's id. The manager can then see
    that the node's files come from another incarnation.
    """
    cluster = Incarnation(trusted.counter, trusted.unique)
    if cluster.supersedes(Incarnation(highest.counter, highest.unique)):
        return highest
    return RevisionPair(0, highest.unique, 0)
