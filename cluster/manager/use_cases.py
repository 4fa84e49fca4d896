"""Creates the objects that implement a manager's API operations, shared by all listeners."""

from dataclasses import dataclass
from typing import Self

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.control.issuing import Issuer
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.operations.exposure import Exposure
from strongroom.cluster.control.operations.keys import Keys, RootKey
from strongroom.cluster.control.operations.managers import ManagerRemoval, Managers
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.control.operations.nodes import Evictions, Nodes
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.secrets import Secrets, SecretVersions
from strongroom.cluster.control.operations.service_certificates import ServiceCertificates
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.operations.tokens import Tokens
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.stored_hooks import StoredHooks
from strongroom.cluster.dispatcher.issue import Issue
from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.dispatcher.sessions import SessionParts
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.sealed_store import SealedStore


@dataclass(frozen=True, slots=True)
class UseCases:
    """The objects that implement the manager's API operations.

    The list is not complete. Simple objects that need only `requests` are usually created next to
    their routes.
    """

    manager_id: ManagerId
    own: Principal
    """The identity under which this manager performs its own background work."""
    edge: Edge
    refusals: Refusals
    requests: Requests
    secrets: Secrets
    versions: SecretVersions
    configs: Configs
    services: Services
    nodes: Nodes
    exposure: Exposure
    evictions: Evictions
    scheduled: Scheduled
    hooks: Hooks
    tokens: Tokens
    operators: Operators
    keys: Keys
    root_key: RootKey
    authorities: Authorities
    enrolment: Enrolment
    node_trust: NodeTrust
    managers: Managers
    manager_removal: ManagerRemoval
    presence: Presence
    sessions: SessionParts
    issue: Issue

    @classmethod
    def build(
        cls,
        store: SealedStore,
        trust_domain: str,
        manager_id: str,
        clock: Clock,
        entropy: Entropy,
        *,
        admits_managers: bool,
        hooks: Hooks | None = None,
    ) -> Self:
        """Create all objects that implement API operations on the open `store`.

        `admits_managers` says whether the storage engine supports more than one manager.
        """
        own_id = ManagerId(manager_id)
        identity = SpiffeId(trust_domain, Kind.MANAGER, manager_id)
        refusals = Refusals(clock)
        requests = Requests(store, clock, refusals)
        nodes = Nodes(requests)
        hooks = hooks or Hooks()
        hooks.stored = StoredHooks(store.view)
        scheduled = Scheduled(requests, entropy, hooks)
        issuer = Issuer(clock, entropy)
        enrolment = Enrolment(requests, entropy, issuer)
        receipts = Receipts(store, clock, own_id, entropy)
        presence = Presence(store, clock, own_id)
        return cls(
            manager_id=own_id,
            own=Principal(identity, str(identity), Role.MANAGER),
            edge=Edge(store, entropy, refusals),
            refusals=refusals,
            requests=requests,
            secrets=Secrets(requests, entropy),
            versions=SecretVersions(requests, entropy, hooks.has_one_password),
            configs=Configs(requests, entropy),
            services=Services(requests, entropy, hooks.has_one_password),
            nodes=nodes,
            exposure=Exposure(requests, presence.lost.list_unissued),
            evictions=Evictions(requests, nodes, scheduled, presence.lost.list_unissued),
            scheduled=scheduled,
            hooks=hooks,
            tokens=Tokens(requests, entropy, admits_managers=admits_managers),
            operators=Operators(requests, entropy, issuer),
            keys=Keys(requests, entropy),
            root_key=RootKey(requests),
            authorities=Authorities(requests, entropy),
            enrolment=enrolment,
            node_trust=NodeTrust(requests, entropy, issuer),
            managers=Managers(requests, entropy, issuer),
            manager_removal=ManagerRemoval(requests),
            presence=presence,
            sessions=SessionParts(
                store=store,
                receipts=receipts,
                renewal=enrolment,
                certificates=ServiceCertificates(requests, issuer),
                presence=presence,
                clock=clock,
                entropy=entropy,
                manager_id=manager_id,
            ),
            issue=Issue(store, receipts, entropy, presence.lost),
        )
