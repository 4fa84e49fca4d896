"""Calls every route as every kind of caller over TLS, and compares with a table of rights.

Allowed callers are tried too, which proves that a refusal is not caused by a malformed request. A
route that is missing from the table fails the test.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from unittest.mock import Mock

import pytest
from starlette.routing import WebSocketRoute

from strongroom.cluster.api.router import operation_of
from strongroom.cluster.features.docker_api import routes as docker
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError, Unauthenticated
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.ids import format_id
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.kept_open import ConnectionPool
from tests.harness.clusters.running import (
    ApiResponse,
    Credential,
    RunningCluster,
    running_cluster,
)
from tests.harness.components.applications import build_mocked_applications
from tests.harness.fakes.clock import ManualClock
from tests.harness.security.attacker import (
    Insider,
    RawSession,
    build_anonymous_credential,
    build_hello,
    connect_tls,
    enrol_operator,
    join_node,
    send_and_read_all,
)
from tests.harness.security.authorisation_table import (
    DOCKER_TABLE,
    OPERATORS,
    ROWS_IN_ORDER,
    SPEC,
    TABLE,
    Row,
    start_manager_join,
)

pytestmark = pytest.mark.threat("T-06")


MEMBERS = ("red-member", "viewer", "newcomer")
"""Operators with the role `member`. The first two are in team reds; `viewer` may only view."""
WRONG_CERTIFICATE = {"stranger": "tls", "service": "tls", "expired": "tls"}
"""Callers that are disconnected during or right after the TLS handshake, without a response."""
STATUS_FOR_REVOKED = {
    "evicted": 403,
    "removed-operator": 401,
    "forgotten": 401,
    "unnamed-manager": 401,
}
"""The status that every route returns to a caller with a valid certificate but no active record."""
NOBODY = {**WRONG_CERTIFICATE, **STATUS_FOR_REVOKED}


@dataclass
class ClusterWithCallers:
    """A running cluster with sample objects, and a credential for each kind of caller."""

    cluster: RunningCluster
    kept_open: ConnectionPool
    callers: dict[str, Credential] = field(default_factory=dict)
    rollout: str = ""

    def call_route(self, row: Row, caller: str) -> ApiResponse | str:
        """Send the API request that `row` of the authorisation table describes, as `caller`.

        Return the response, or the string "tls" if the manager rejected the TLS connection.
        """
        shown = self.callers[caller]
        named = caller if caller in row.allowed.split() else "admin"
        try:
            if row.method == "WEBSOCKET":
                return self._open_session(shown)
            path = row.path_for(named).replace("{rollout}", self.rollout)
            body = row.body_for(named)
            if caller in WRONG_CERTIFICATE:
                return self.cluster.call(row.method, path, body, credential=shown)
            return self.kept_open.call(shown, row.method, path, body)
        except Unauthenticated:
            return "tls"

    def _open_session(self, credential: Credential) -> ApiResponse | str:
        try:
            session = RawSession(self.cluster.managers[0], credential)
            session.send(build_hello())
            message = session.receive()
        except OSError:
            return "tls"
        session.close()
        if isinstance(message, wire.Welcome):
            return ApiResponse(200, {}, {})
        status = {"unauthenticated": 401, "evicted": 403, "permission_denied": 403}
        return (
            ApiResponse(status[message.code], {"code": message.code}, {})
            if isinstance(message, wire.Refusal)
            else "tls"
        )


@pytest.fixture(scope="module")
def stage() -> Iterator[ClusterWithCallers]:
    with running_cluster(agents=1, engine="etcd") as cluster:
        cluster.ok("POST", "/v1/secrets?name=held&label=team=red", b"held")
        cluster.ok("POST", "/v1/secrets?name=idle&label=team=red", b"idle")
        cluster.ok("POST", "/v1/configs?name=plain&label=team=red", b"plain")
        cluster.create_service("red", 20_003, "held", labels={"team": "red"})
        cluster.ok("POST", "/v1/services", {"name": "idle", **SPEC})
        for name in OPERATORS.split():  # for each to remove
            cluster.ok("POST", f"/v1/configs?name=old-{name}&label=team=red", b"old")
            cluster.ok("POST", "/v1/services", {"name": f"old-{name}", **SPEC})
            cluster.ok("POST", "/v1/services", {"name": f"past-{name}", **SPEC})
            for kind in ("secrets", "configs"):
                cluster.ok("POST", f"/v1/{kind}?name=past-{name}&label=team=red", b"past")
        with ConnectionPool(cluster.managers[0].api) as kept_open:
            stage = ClusterWithCallers(cluster, kept_open)
            stage.rollout = cluster.ok("POST", "/v1/secrets/held/versions", b"held-2")["rollout"]
            stage.callers = create_callers(cluster)
            yield stage


def create_callers(cluster: RunningCluster) -> dict[str, Credential]:
    assert cluster.operator is not None
    insider = Insider.from_cluster(cluster)
    evicted, _ = join_node(cluster, "evicted")
    with connect_tls(cluster.managers[0].api, evicted.context()) as open_before:
        cluster.ok("DELETE", "/v1/nodes/evicted")
        # Wait until the manager has closed the node's connections. New ones then get a 403.
        send_and_read_all(open_before, b"")
    removed = enrol_operator(cluster, "removed-operator", "admin")
    cluster.ok("DELETE", "/v1/operators/removed-operator")
    members = {name: enrol_operator(cluster, name, "member") for name in MEMBERS}
    reds = {"members": {"red-member": "control", "viewer": "view"}}
    cluster.ok("POST", "/v1/teams", {"name": "reds", **reds, "grants": {"team=red": "control"}})
    past = ManualClock(Clock().now() - timedelta(hours=2))
    serial = insider.read_serial(Kind.OPERATOR, "admin")
    return {
        "stranger": build_anonymous_credential(cluster),
        "service": insider.issue(IdentityKind.SERVICE, "red"),
        "expired": insider.issue(IdentityKind.OPERATOR, "admin", serial=serial, clock=past),
        "forgotten": insider.issue(IdentityKind.OPERATOR, "admin"),
        "unnamed-manager": insider.issue(IdentityKind.MANAGER, insider.contents.manager_id),
        "evicted": evicted,
        "removed-operator": removed,
        "node": Credential.load_from_node(cluster.agents[0].data_dir),
        "other-node": join_node(cluster, "other")[0],
        "auditor": enrol_operator(cluster, "auditor", "auditor"),
        "backup": enrol_operator(cluster, "backup", "backup"),
        "red-deployer": enrol_operator(cluster, "red-deployer", "deployer", team="red"),
        "blue-deployer": enrol_operator(cluster, "blue-deployer", "deployer", team="blue"),
        **members,
        "admin": cluster.operator,
        "manager": insider.manager_credential(),
        "joining-manager": start_manager_join(cluster),
    }


def test_permission_table_lists_every_api_route(stage: ClusterWithCallers) -> None:
    served = stage.cluster.call("GET", "/openapi.json").body["paths"]
    over_http = {(method.upper(), path) for path, methods in served.items() for method in methods}
    declared = set()
    for route in build_mocked_applications()["api"].routes:
        if isinstance(route, WebSocketRoute):
            declared.add(("WEBSOCKET", route.path))
        elif route.include_in_schema or (operation_of(route) and route.path.startswith("/v1/")):
            declared |= {(method, route.path) for method in route.methods}
    rows = {(row.method, row.route) for row in TABLE}
    assert declared == rows
    assert over_http == {row for row in rows if row[0] != "WEBSOCKET"}


def test_permission_table_lists_every_docker_api_route() -> None:
    router = docker.routes("", Mock())
    declared = {(method, route.path) for route in router.routes for method in route.methods}
    assert declared == {(row.method, row.route) for row in DOCKER_TABLE}


def test_unsupported_docker_route_returns_501_to_admins_and_403_to_nodes(stage: ClusterWithCallers):
    path = "/v1.41/containers/json"
    assert stage.cluster.call("GET", path).status == 501
    assert stage.cluster.call("GET", path, credential=stage.callers["node"]).status == 403


@pytest.mark.threat("T-12")
@pytest.mark.threat("T-27")
@pytest.mark.parametrize("row", ROWS_IN_ORDER, ids=lambda row: f"{row.method} {row.route}")
def test_route_serves_allowed_callers_and_refuses_all_others(
    stage: ClusterWithCallers, row: Row
) -> None:
    allowed = row.allowed.split()
    assert set(allowed) <= set(stage.callers)
    refused = [caller for caller in stage.callers if caller not in allowed]
    wrong: dict[str, object] = {}
    for caller in refused:
        response = stage.call_route(row, caller)
        status = response if isinstance(response, str) else response.status
        if status != NOBODY.get(caller, 403):
            wrong[caller] = response
    for caller in allowed:
        response = stage.call_route(row, caller)
        if isinstance(response, str) or response.status in {401, 403, 422, 500}:
            wrong[caller] = response
    assert wrong == {}


def test_node_gets_same_refusal_for_unassigned_and_missing_secret(
    stage: ClusterWithCallers,
) -> None:
    other = stage.callers["other-node"]
    exists, absent = (
        request_secret(stage.cluster, service, name, other)
        for service, name in (("red", "held"), ("no-such", "no-such"))
    )
    assert exists.status == absent.status
    assert exists.body == absent.body
    assert exists.status == 403


def test_deployer_cannot_list_or_detect_objects_of_another_team(stage: ClusterWithCallers) -> None:
    blue = stage.callers["blue-deployer"]
    for path, key in (("/v1/secrets", "secrets"), ("/v1/services", "services")):
        assert stage.cluster.call("GET", path, credential=blue).body[key] == []
        assert stage.cluster.ok("GET", path)[key] != []
    held, absent = (
        stage.cluster.call("GET", f"/v1/secrets/{name}", credential=blue)
        for name in ("held", "no-such")
    )
    assert held.status == absent.status
    assert held.body == absent.body


def test_request_id_cannot_be_reused_by_another_caller_or_with_another_body(
    stage: ClusterWithCallers,
):
    """Managers recognise a retry by its request id, and return the cached response.

    A reused id could therefore reveal another caller's response, or silently drop a write.
    """
    header = {"strongroom-request-id": format_id(Entropy().token(16))}
    path = "/v1/secrets?name=once&label=team=red"
    first = stage.cluster.call("POST", path, b"one", headers=header)
    assert stage.cluster.call("POST", path, b"one", headers=header).body == first.body
    for body, credential in ((b"two", None), (b"one", stage.callers["red-deployer"])):
        response = stage.cluster.call("POST", path, body, headers=header, credential=credential)
        assert response.status == 409
        assert response.body["code"] == "request_id_reused"


def test_proxy_headers_do_not_change_caller_identity(stage: ClusterWithCallers) -> None:
    assert stage.cluster.operator is not None
    spoofed = {
        "x-forwarded-client-cert": "URI=spiffe://test.strongroom/operator/admin",
        "x-ssl-client-cert": stage.cluster.operator.chain_pem.split(b"-----")[2].hex(),
        "forwarded": "for=127.0.0.1;by=admin",
        "authorization": "Bearer admin",
        "x-forwarded-for": "127.0.0.1",
    }
    node = stage.callers["node"]
    response = stage.cluster.call("GET", "/v1/operators", credential=node, headers=spoofed)
    assert response.status == 403
    with pytest.raises(ClusterError):
        stage.cluster.call(
            "GET",
            "/v1/operators",
            credential=build_anonymous_credential(stage.cluster),
            headers=spoofed,
        )
