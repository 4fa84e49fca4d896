"""Routes for running the cluster: nodes, evictions, join tokens, operators, managers, status, keys,
authorities, upgrades.

No unlock key is ever sent here, only what the cluster needs to seal to it.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Final

import msgspec
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded, long_poll
from strongroom.cluster.api.manager_interfaces import ManagerRemover, StatusSource
from strongroom.cluster.api.routes_join import Membership
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.exposure import Exposure, NodePage
from strongroom.cluster.control.operations.keys import Keys, RootKey, UnlockKeys
from strongroom.cluster.control.operations.nodes import Evictions, Nodes
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.operations.tokens import Tokens
from strongroom.cluster.control.operations.upgrade import Upgrade
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import JSON, RequestContext, Result
from strongroom.cluster.protocol.api import exposure as exposure_api
from strongroom.cluster.protocol.api import topology
from strongroom.cluster.seal.unlock import UnlockKeyHalf
from strongroom.cluster.store.records import Availability, OperatorRole, TokenRole

WAIT_LIMIT_S: Final = 30.0


def key_routes(edge: Edge, keys: Keys, root_key: RootKey) -> Router:
    """Return the routes for the keys that seal the store."""
    router = Router(prefix="/v1/keys", tags=["cluster"])

    @router.post("/rotate")
    async def rotate_key(request: Request) -> Response:
        """Start a new key epoch and reseal every record under it."""
        return edge.answer(await keys.rotate(await edge.context(request)))

    @router.get("/root")
    async def inspect_root_key(request: Request) -> Response:
        """Show when the root key was replaced, and the managers that a rotation waits for."""
        return edge.answer(root_key.show(await edge.principal(request)))

    @router.post("/root/rotate")
    async def rotate_root_key(request: Request, *, again: bool = False) -> Response:
        """Start to replace the root key. Unless `again`, not within an hour after the last time."""
        return edge.answer(await root_key.rotate(await edge.context(request), again=again))

    return router


def exposure_routes(edge: Edge, exposure: Exposure, evictions: Evictions) -> Router:
    """Return the routes on where secrets are, and on evictions."""
    router = Router(edge)

    @router.read(exposure_api.locate_secret)
    async def locate_secret(
        principal: Principal,
        name: str,
        *,
        version: int | None = None,
        nodes: int | None = None,
        nodes_after: str = "",
        node: str = "",
    ) -> exposure_api.SecretExposure:
        page = NodePage(nodes, nodes_after, node) if nodes is not None else None
        return exposure.where(principal, name, version, page)

    @router.read(exposure_api.list_deliveries)
    async def list_deliveries(
        principal: Principal,
        *,
        limit: int = 20,
        after: str = "",
        prefix: str = "",
        node: str = "",
        nodes_after: str = "",
    ) -> exposure_api.DeliveryMatrix:
        return exposure.matrix(
            principal, Paging(limit, after), prefix=prefix, node=node, nodes_after=nodes_after
        )

    @router.read(topology.show_topology)
    async def show_topology(principal: Principal) -> topology.Topology:
        return exposure.topology(principal)

    @router.read(exposure_api.show_node_exposure)
    async def show_node_exposure(principal: Principal, name: str) -> exposure_api.NodeExposure:
        return exposure.of_node(principal, name)

    @router.write(exposure_api.evict_node)
    async def evict_node(
        context: RequestContext, name: str, *, body: exposure_api.Eviction
    ) -> Result[exposure_api.EvictionReport]:
        return await evictions.evict(context, name, rotate=body.rotate)

    return router


class LearnerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A joining manager's request to add its engine member."""

    fresh: bool
    """Whether it has no data, even if the members know it already."""


def manager_routes(edge: Edge, membership: Membership, removal: ManagerRemover) -> Router:
    """Return the routes for joining managers and for removals."""
    router = Router(prefix="/v1/managers", tags=["cluster"])

    @router.post("/learner")
    async def add_learner(request: Request) -> Response:
        """Add the calling manager's engine member as a learner."""
        principal = await edge.principal(request)
        asked = await decoded(request, LearnerRequest)
        return edge.answer(await membership.add_learner(principal, fresh=asked.fresh))

    @router.post("/promote")
    async def promote(request: Request) -> Response:
        """Make the calling manager's engine member a voter once it has caught up, and the manager
        active."""
        return edge.answer(await membership.promote(await edge.principal(request)))

    @router.delete("/{name}")
    async def remove_manager(request: Request, name: str) -> Response:
        """Remove a manager. Its certificate is refused at once, and its engine member is removed as
        soon as the engine allows it. Until then the list of managers shows it."""
        return edge.answer(await removal.remove(await edge.context(request), name))

    return router


class NodeChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Changes to a node."""

    add_labels: dict[str, str] = {}
    remove_labels: tuple[str, ...] = ()
    availability: Availability | None = None


class TokenDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A join token to create."""

    role: TokenRole
    ttl_s: Annotated[float, msgspec.Meta(gt=0, le=31 * 86_400)] = 3600.0
    uses: int = 1
    name: str = ""
    networks: tuple[str, ...] = ()
    drained: bool = False
    """Whether its nodes get no tasks until they are activated."""


class OperatorDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An operator to add."""

    name: str
    role: OperatorRole
    labels: dict[str, str] = {}


class SigningRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A certificate signing request, DER in base64."""

    csr: bytes


def routes(
    edge: Edge,
    nodes: Nodes,
    tokens: Tokens,
    operators: Operators,
    upgrade: Upgrade,
    status: StatusSource,
) -> Router:
    """Return the routes for running the cluster."""
    router = Router(prefix="/v1")

    @router.get("/status", tags=["cluster"])
    async def read_status(request: Request) -> Response:
        """Show managers, leader, engine, agents, and every known problem."""
        principal = await edge.principal(request)
        return edge.answer(await status.read(principal))

    @router.get("/managers", tags=["cluster"])
    async def list_managers(request: Request) -> Response:
        """List managers."""
        return edge.answer({"managers": await status.managers(await edge.principal(request))})

    @router.post("/upgrade/finish", tags=["cluster"])
    async def finish_upgrade(request: Request) -> Response:
        """Give the store the newest format, once every manager reads it."""
        return edge.answer(await upgrade.finish(await edge.context(request)))

    @router.get("/nodes", tags=["nodes"])
    async def list_nodes(
        request: Request, limit: int | None = None, after: str = "", name: str = ""
    ) -> Response:
        """List the nodes whose names contain `name`; pages as in `GET /v1/secrets`."""
        page = nodes.list(await edge.principal(request), Paging(limit, after), name)
        return edge.answer(page.answer("nodes"))

    @router.get("/nodes/{name}", tags=["nodes"])
    async def inspect_node(request: Request, name: str) -> Response:
        """Show a node and its tasks."""
        return edge.answer(nodes.inspect(await edge.principal(request), name))

    @router.patch("/nodes/{name}", tags=["nodes"])
    async def update_node(request: Request, name: str) -> Response:
        """Change a node's labels or availability."""
        context = await edge.context(request)
        change = await decoded(request, NodeChange)
        answer = await nodes.update(
            context,
            name,
            add_labels=change.add_labels,
            remove_labels=change.remove_labels,
            availability=change.availability,
        )
        return edge.answer(answer)

    @router.delete("/nodes/{name}", tags=["nodes"])
    async def remove_node(request: Request, name: str) -> Response:
        """Evict a node. Its sessions end at once, and its agent wipes its secrets."""
        return edge.answer(await nodes.remove(await edge.context(request), name))

    @router.post("/tokens", status_code=201, tags=["tokens"])
    async def create_token(request: Request) -> Response:
        """Create a join token; only this answer shows its text."""
        context = await edge.context(request)
        draft = await decoded(request, TokenDraft)
        answer = await tokens.create(
            context,
            draft.role,
            timedelta(seconds=draft.ttl_s),
            uses=draft.uses,
            name=draft.name,
            networks=draft.networks,
            drained=draft.drained,
        )
        return edge.answer(answer)

    @router.get("/tokens", tags=["tokens"])
    async def list_tokens(request: Request) -> Response:
        """List join tokens, without their text."""
        return edge.answer({"tokens": tokens.list(await edge.principal(request))})

    @router.delete("/tokens/{token_id}", tags=["tokens"])
    async def remove_token(request: Request, token_id: str) -> Response:
        """Remove a join token."""
        return edge.answer(await tokens.remove(await edge.context(request), token_id))

    @router.post("/operators", status_code=201, tags=["operators"])
    async def add_operator(request: Request) -> Response:
        """Add an operator; the answer has their one-time enrolment token."""
        context = await edge.context(request)
        draft = await decoded(request, OperatorDraft)
        return edge.answer(await operators.add(context, draft.name, draft.role, draft.labels))

    @router.get("/operators", tags=["operators"])
    async def list_operators(request: Request) -> Response:
        """List operators."""
        return edge.answer({"operators": operators.list(await edge.principal(request))})

    @router.delete("/operators/{name}", tags=["operators"])
    async def remove_operator(request: Request, name: str) -> Response:
        """Remove an operator and revoke their certificates."""
        return edge.answer(await operators.remove(await edge.context(request), name))

    @router.post("/renew", tags=["operators"])
    async def renew_operator(request: Request) -> Response:
        """Renew the calling operator's own certificate."""
        principal = await edge.principal(request)
        signing_request = await decoded(request, SigningRequest)
        return edge.answer(await operators.renew(principal, signing_request.csr))

    return router


def authority_routes(edge: Edge, authorities: Authorities) -> Router:
    """Return the routes for the certificate authorities."""
    router = Router(prefix="/v1/authorities", tags=["cluster"])

    @router.get("")
    async def list_authorities(request: Request) -> Response:
        """List the certificate authorities, and what the replacement of one waits for."""
        listed = await authorities.list(await edge.principal(request))
        return edge.answer({"authorities": listed})

    @router.get("/control/anchors")
    async def list_anchors(request: Request) -> Response:
        """Show the certificates that managers are verified with. They are in the self-signed form
        that most TLS libraries require."""
        return edge.answer({"anchors": authorities.anchors(await edge.principal(request))})

    @router.post("/{role}/rotate")
    async def rotate_authority(request: Request, role: str) -> Response:
        """Replace the control or workload authority by a new one; name it if this is under way."""
        return edge.answer(await authorities.rotate(await edge.context(request), role))

    return router


class UnlockKeyDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a key's owner derives from it for the cluster; bytes in base64."""

    public_key: bytes
    verifier: bytes

    def __repr__(self) -> str:
        return "UnlockKeyDraft(<redacted>)"

    @property
    def half(self) -> UnlockKeyHalf:
        """The same, to seal to."""
        return UnlockKeyHalf(self.public_key, self.verifier)


def unlock_key_routes(edge: Edge, keys: UnlockKeys) -> Router:
    """Return the routes of unlock keys."""
    router = Router(prefix="/v1/unlock-keys", tags=["cluster"])

    @router.get("")
    async def list_unlock_keys(
        request: Request, wait: Annotated[float, Query(ge=0, le=WAIT_LIMIT_S)] = 0.0
    ) -> Response:
        """List the unlock keys and the managers that each opens. `waiting` has the managers that
        have not taken over the last change; with `wait`, answer when it is empty, or after so many
        seconds."""
        principal = await edge.principal(request)
        with edge.waiting(principal, wait):
            found = await long_poll(
                edge.store.view, lambda: keys.list(principal), _is_everywhere, wait
            )
        return edge.answer(found)

    @router.post("/verify")
    async def verify_unlock_key(request: Request) -> Response:
        """Say which unlock key this is, and whether it is valid."""
        principal = await edge.principal(request)
        draft = await decoded(request, UnlockKeyDraft)
        return edge.answer(keys.verify(principal, draft.half))

    @router.put("/{name}", status_code=201)
    async def add_unlock_key(request: Request, name: str) -> Response:
        """Add an unlock key under a new name. The key itself stays with the caller."""
        context = await edge.context(request)
        draft = await decoded(request, UnlockKeyDraft)
        return edge.answer(await keys.add(context, name, draft.half))

    @router.post("/{name}/rotate")
    async def rotate_unlock_key(request: Request, name: str) -> Response:
        """Replace the unlock key of this name by another one."""
        context = await edge.context(request)
        draft = await decoded(request, UnlockKeyDraft)
        return edge.answer(await keys.rotate(context, name, draft.half))

    @router.delete("/{name}")
    async def remove_unlock_key(request: Request, name: str) -> Response:
        """Remove an unlock key. It opens a manager that is down until that one is back."""
        return edge.answer(await keys.remove(await edge.context(request), name))

    return router


def _is_everywhere(found: Mapping[str, JSON]) -> bool:
    # There is always a key, but a manager adds the one of 0.1.0 a moment after an upgrade.
    return bool(found["unlock_keys"]) and not found["waiting"]
