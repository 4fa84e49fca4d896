"""A test cluster: one manager's control layer, with CAs, on a real SQLite store."""

from collections.abc import Callable, Mapping
from typing import Any, cast

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.duties.placement import PlacementDuty
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.control.issuing import Issuer
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.operations.exposure import Exposure
from strongroom.cluster.control.operations.managers import Managers
from strongroom.cluster.control.operations.nodes import Evictions, Nodes
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.operations.secrets import Secrets, SecretVersions
from strongroom.cluster.control.operations.services import Services
from strongroom.cluster.control.operations.tokens import Tokens
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import RequestContext, Requests
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.ca import trust_anchor
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId, NodeId, ServiceId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import AuthorityRecord, ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import (
    NodeState,
    NodeStatusRecord,
    OperatorRecord,
    OperatorRole,
    TokenRole,
)
from strongroom.cluster.store.records.services import (
    MountedVersion,
    ServiceRecord,
    TaskStatusRecord,
    task_id,
)
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from strongroom.cluster.store.view import Stored
from tests.harness.components.authority import ClusterAuthority
from tests.harness.components.stores import StoreFixture

TRUST_DOMAIN = "lab.example"
MANAGER = "m1"


def build_operator(name: str, role: Role, **labels: str) -> Principal:
    """Return a `Principal` (an authenticated caller and their rights) for an operator with this
    name, role and labels.
    """
    identity = SpiffeId(TRUST_DOMAIN, Kind.OPERATOR, name)
    return Principal(identity, str(identity), role, labels)


ADMIN = build_operator("ada", Role.ADMIN)
AUDITOR = build_operator("aud", Role.AUDITOR)
DEPLOYER = build_operator("dan", Role.DEPLOYER, team="red")


class ControlLab:
    """An in-process manager for unit tests. Tests call its operations on secrets, services, nodes
    and so on directly, without going through the HTTP API.
    """

    def __init__(self, stores: StoreFixture, store: SealedStore) -> None:
        self.clock = stores.clock
        self.entropy = stores.entropy
        self.store = store
        self.view = store.view
        self.refusals = Refusals(self.clock)
        self.requests = Requests(store, self.clock, self.refusals)
        self.issuer = Issuer(self.clock, self.entropy)
        self.secrets = Secrets(self.requests, self.entropy)
        self.versions = SecretVersions(self.requests, self.entropy, lambda _hook: False)
        self.configs = Configs(self.requests, self.entropy)
        self.services = Services(self.requests, self.entropy, lambda _hook: False)
        self.nodes = Nodes(self.requests)
        self.exposure = Exposure(self.requests)
        self.evictions = Evictions(self.requests, self.nodes)
        self.tokens = Tokens(self.requests, self.entropy)
        self.operators = Operators(self.requests, self.entropy, self.issuer)
        self.enrolment = Enrolment(self.requests, self.entropy, self.issuer)
        self.managers = Managers(self.requests, self.entropy, self.issuer)
        self.alive = {ManagerId(MANAGER)}

    async def initialise(self) -> None:
        """Fill the empty store with a minimal cluster: its certificate authorities, one manager,
        and three operators (an admin, an auditor and a deployer).
        """
        authority = ClusterAuthority(TRUST_DOMAIN, self.clock, self.entropy)
        records: list[Record] = []
        for role in ("root", "control", "workload"):
            held = getattr(authority, role)
            certificate, key = held.to_der()
            anchor = b""
            if role == "workload":
                anchor = trust_anchor(held, self.entropy).public_bytes(Encoding.DER)
            records.append(
                AuthorityRecord(
                    id=role, role=role, certificate=certificate, private_key=key, anchor=anchor
                )
            )
        records.append(
            ManagerRecord(
                id=MANAGER,
                name="first",
                state=ManagerState.ACTIVE,
                api_address="127.0.0.1:7443",
                join_address="127.0.0.1:7444",
                joined_at=0.0,
            )
        )
        for principal in (ADMIN, AUDITOR, DEPLOYER):
            assert principal.identity is not None
            records.append(
                OperatorRecord(
                    id=principal.identity.subject,
                    role=OperatorRole(principal.role.value),
                    labels=dict(principal.labels),
                    created_at=0.0,
                )
            )
        await self.store.commit(Write(tuple(map(Create, records))))

    def context(self, principal: Principal = ADMIN, request_id: str = "") -> RequestContext:
        """Return the `RequestContext` with which a test calls a manager operation as the caller
        `principal`. It gets a new request id by default; pass an earlier `request_id` to simulate a
        resent request.
        """
        return RequestContext(principal, request_id or self.entropy.id(), "digest")

    async def write(self, record: Record) -> None:
        """Create or replace a record directly in the store."""
        before = self.view.table(record.kind).get(record.id)
        step = Create(record) if before is None else Replace(before, record)
        await self.store.commit(Write((step,)))

    async def create_secret(
        self, name: str, value: bytes = b"value", *, keep: int | None = None, **labels: str
    ) -> None:
        terms = VersionTerms(keep=keep)
        await self.secrets.create(self.context(), name, labels, SecretBytes(value), terms)

    async def create_service(
        self, name: str, *sources: str, **fields: object
    ) -> Stored[ServiceRecord]:
        """Create a service that uses the current version of each secret named in `sources`, and
        return its stored record.
        """
        draft = build_service_draft(name, *sources, **fields)
        await self.services.create(self.context(), draft)
        found = self.view.service_by_name(name)
        assert found is not None
        return found

    async def create_token(self, role: TokenRole = TokenRole.WORKER, **fields: object) -> JoinToken:
        """Create a join token."""
        draft = TokenDraft(role=role.value, **{"ttl_s": 1800, **fields})
        response = await self.tokens.create(self.context(), draft)
        return JoinToken.parse(str(response.body["token"]))

    async def join(
        self, name: str, *, key: ec.EllipticCurvePrivateKey | None = None, ready: bool = True
    ) -> NodeId:
        """Add a node to the cluster, and return its id. If `ready` is true, also mark the node as
        connected, so that tasks can be placed on it.
        """
        request = csr.make_csr(key or csr.new_key())
        reply = await self.enrolment.join_node(
            await self.create_token(), request, name, "127.0.0.1"
        )
        node_id = NodeId(str(reply["node_id"]))
        if ready:
            await self.set_node_state(node_id, NodeState.READY)
        return node_id

    async def set_node_state(self, node_id: NodeId, state: NodeState, **fields: object) -> None:
        """Store a node's state, such as ready or down, as a manager does when the node's agent
        connects or disconnects.
        """
        options = cast("dict[str, Any]", {"manager_id": ManagerId(MANAGER), **fields})
        since = self.clock.now_s()
        await self.write(
            NodeStatusRecord(id=node_id, state=state, session_id="s", since=since, **options)
        )

    async def report_mounted(
        self, service: str, node_id: NodeId, versions: Mapping[str, int], error: str = ""
    ) -> None:
        """Simulate an agent's report of the secrets that it has mounted for `service` on a node.
        `versions` maps each secret's name to its version number.
        """
        stored = self.view.service_by_name(service)
        assert stored is not None
        now = self.clock.now_s()
        held = []
        for name, number in versions.items():
            secret = self.view.secret_by_name(name)
            assert secret is not None
            held.append(MountedVersion(secret.record.id, VersionNumber(number), now))  # type: ignore[arg-type]  # a plain id
        await self.write(
            TaskStatusRecord(
                id=task_id(ServiceId(stored.record.id), node_id),
                spec_number=stored.record.spec_number,
                mounted=tuple(held),
                error=error,
                at=now,
            )
        )

    def holder(self, guarded: Callable[[Write], Write] = lambda write: write) -> DutyHolder:
        """Return a `DutyHolder`, which gives a background job this manager's store, clock and
        identity. The job's writes pass through `guarded`, so a test can observe or change them.
        """
        identity = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
        principal = Principal(identity, str(identity), Role.MANAGER)
        return DutyHolder(self.store, self.clock, principal, guarded, lambda: self.alive)

    def duty(self) -> PlacementDuty:
        """Return a new instance of the background job that assigns tasks to nodes."""
        return PlacementDuty(self.holder())

    async def run_rounds(self, duty: PlacementDuty, rounds: int = 3) -> None:
        """Run `duty`, the background job that assigns tasks to nodes, `rounds` times. The default
        is usually enough for it to finish all outstanding work.
        """
        for _ in range(rounds):
            duty.look_again()
            await duty.round()

    def get_placed_nodes(self, service: str) -> set[str]:
        """Return the names of the nodes a service is placed on."""
        stored = self.view.service_by_name(service)
        assert stored is not None
        tasks = self.view.tasks_of_service(ServiceId(stored.record.id))
        names = set()
        for task in tasks:
            node = self.view.nodes.get(task.record.node_id)
            assert node is not None
            names.add(node.record.name)
        return names

    def principal(self, kind: Kind, subject: str, serial: str) -> Principal:
        """Authenticate a caller whose certificate has this kind, subject and serial number, and
        return their identity and rights. Raise `Unauthenticated` if the cluster does not accept
        that certificate.
        """
        identity = SpiffeId(TRUST_DOMAIN, kind, subject)
        return principal_of(Caller(identity, int(serial, 16), "f", 0.0), self.view)


def build_service_draft(
    name: str, *sources: str, is_global: bool = False, **fields: object
) -> ServiceDraft:
    """Return the request body for creating or updating a service that uses the current version of
    each secret named in `sources`.
    """
    references = tuple(ReferenceDraft(source=source) for source in sources)
    options = {
        "name": name,
        "references": references,
        "uid": 21_000,
        "global_": is_global,
        **fields,
    }
    return ServiceDraft(**cast("dict[str, Any]", options))
