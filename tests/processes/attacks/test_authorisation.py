"""Every route by every kind of caller, over real TLS, against one explicit table.

The table says who may; everybody else must be refused, and each permission is tried too, so that a
refusal is never a request that fails for another reason. A route without a row fails the test.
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
from tests.harness.clusters.issuing import issue
from tests.harness.clusters.kept_open import KeptOpen
from tests.harness.clusters.running import (
    Answer,
    Credential,
    RunningCluster,
    running_cluster,
)
from tests.harness.components.applications import unconnected_applications
from tests.harness.fakes.clock import ManualClock
from tests.harness.security.attacker import (
    Insider,
    RawSession,
    answer_of,
    bare,
    enrol_operator,
    hello,
    join_node,
    tls_connection,
)
from tests.harness.security.authorisation_table import (
    DOCKER_TABLE,
    OPERATORS,
    SPEC,
    TABLE,
    Row,
    joining_manager,
)

pytestmark = pytest.mark.threat("T-06")


MEMBERS = ("red-member", "viewer", "newcomer")
"""Of the team reds, the first two; a grant of `control` lets the second view only."""
WRONG_CERTIFICATE = {"stranger": "tls", "service": "tls", "expired": "tls"}
"""Whom the handshake itself refuses, or the connection at once: not one byte is answered."""
STATUS_FOR_REVOKED = {
    "evicted": 403,
    "removed-operator": 401,
    "forgotten": 401,
    "unnamed-manager": 401,
}
"""The status that every route returns to a caller with a valid certificate but no active record."""
NOBODY = {**WRONG_CERTIFICATE, **STATUS_FOR_REVOKED}


@dataclass
class Stage:
    """A cluster with one of everything, and one of every kind of caller."""

    cluster: RunningCluster
    kept_open: KeptOpen
    callers: dict[str, Credential] = field(default_factory=dict)
    rollout: str = ""

    def ask(self, row: Row, caller: str) -> "Answer | str":
        """Return the answer, or "tls" where there was no connection."""
        shown = self.callers[caller]
        named = caller if caller in row.allowed.split() else "admin"
        try:
            if row.method == "WEBSOCKET":
                return self._session(shown)
            path = row.path_for(named).replace("{rollout}", self.rollout)
            body = row.body_for(named)
            if caller in WRONG_CERTIFICATE:
                return self.cluster.call(row.method, path, body, credential=shown)
            return self.kept_open.call(shown, row.method, path, body)
        except Unauthenticated:
            return "tls"

    def _session(self, credential: Credential) -> "Answer | str":
        try:
            session = RawSession(self.cluster.managers[0], credential)
            session.send(hello())
            message = session.receive()
        except OSError:
            return "tls"
        session.close()
        if isinstance(message, wire.Welcome):
            return Answer(200, {}, {})
        status = {"unauthenticated": 401, "evicted": 403, "permission_denied": 403}
        return (
            Answer(status[message.code], {"code": message.code}, {})
            if isinstance(message, wire.Refusal)
            else "tls"
        )


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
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
        with KeptOpen(cluster.managers[0].api) as kept_open:
            stage = Stage(cluster, kept_open)
            stage.rollout = cluster.ok("POST", "/v1/secrets/held/versions", b"held-2")["rollout"]
            stage.callers = everybody(cluster)
            yield stage


def everybody(cluster: RunningCluster) -> dict[str, Credential]:
    assert cluster.operator is not None
    insider = Insider.of(cluster)
    evicted, _ = join_node(cluster, "evicted")
    with tls_connection(cluster.managers[0].api, evicted.context()) as open_before:
        cluster.ok("DELETE", "/v1/nodes/evicted")
        # All that an evicted node has open is cut a little later; from then on it is answered.
        answer_of(open_before, b"")
    removed = enrol_operator(cluster, "removed-operator", "admin")
    cluster.ok("DELETE", "/v1/operators/removed-operator")
    members = {name: enrol_operator(cluster, name, "member") for name in MEMBERS}
    reds = {"members": {"red-member": "control", "viewer": "view"}}
    cluster.ok("POST", "/v1/teams", {"name": "reds", **reds, "grants": {"team=red": "control"}})
    past = ManualClock(Clock().now() - timedelta(hours=2))
    serial = insider.serial_of(Kind.OPERATOR, "admin")
    return {
        "stranger": bare(cluster),
        "service": insider.issue(IdentityKind.SERVICE, "red"),
        "expired": insider.issue(IdentityKind.OPERATOR, "admin", serial=serial, clock=past),
        "forgotten": insider.issue(IdentityKind.OPERATOR, "admin"),
        "unnamed-manager": insider.issue(IdentityKind.MANAGER, insider.contents.manager_id),
        "evicted": evicted,
        "removed-operator": removed,
        "node": Credential.of_node(cluster.agents[0].data_dir),
        "other-node": join_node(cluster, "other")[0],
        "auditor": enrol_operator(cluster, "auditor", "auditor"),
        "backup": enrol_operator(cluster, "backup", "backup"),
        "red-deployer": enrol_operator(cluster, "red-deployer", "deployer", team="red"),
        "blue-deployer": enrol_operator(cluster, "blue-deployer", "deployer", team="blue"),
        **members,
        "admin": cluster.operator,
        "manager": insider.manager_credential(),
        "joining-manager": joining_manager(cluster),
    }


def test_every_route_has_a_row(stage: Stage) -> None:
    """What the manager serves, what the routers declare and the table are one list."""
    served = stage.cluster.call("GET", "/openapi.json").body["paths"]
    over_http = {(method.upper(), path) for path, methods in served.items() for method in methods}
    declared = set()
    for route in unconnected_applications()["api"].routes:
        if isinstance(route, WebSocketRoute):
            declared.add(("WEBSOCKET", route.path))
        elif route.include_in_schema or (operation_of(route) and route.path.startswith("/v1/")):
            declared |= {(method, route.path) for method in route.methods}
    rows = {(row.method, row.route) for row in TABLE}
    assert declared == rows
    assert over_http == {row for row in rows if row[0] != "WEBSOCKET"}


def test_every_route_of_dockers_api_has_a_row() -> None:
    router = docker.routes("", Mock())
    declared = {(method, one.path) for one in router.routes for method in one.methods}
    assert declared == {(row.method, row.route) for row in DOCKER_TABLE}


def test_calls_of_docker_without_a_meaning_are_refused_with_a_reason(stage: Stage) -> None:
    path = "/v1.41/containers/json"
    assert stage.cluster.call("GET", path).status == 501
    assert stage.cluster.call("GET", path, credential=stage.callers["node"]).status == 403


@pytest.mark.threat("T-12")
@pytest.mark.threat("T-27")
@pytest.mark.parametrize(
    "row", [*TABLE, *DOCKER_TABLE], ids=lambda row: f"{row.method} {row.route}"
)
def test_route_answers_whom_it_should_and_nobody_else(stage: Stage, row: Row) -> None:
    allowed = row.allowed.split()
    assert set(allowed) <= set(stage.callers)
    refused = [caller for caller in stage.callers if caller not in allowed]
    wrong: dict[str, object] = {}
    for caller in refused:
        answer = stage.ask(row, caller)
        status = answer if isinstance(answer, str) else answer.status
        if status != NOBODY.get(caller, 403):
            wrong[caller] = answer
    for caller in allowed:
        answer = stage.ask(row, caller)
        if isinstance(answer, str) or answer.status in {401, 403, 422, 500}:
            wrong[caller] = answer
    assert wrong == {}


def test_refusals_of_nodes_tell_nothing(stage: Stage) -> None:
    """For a node, what exists elsewhere and what does not exist read the same."""
    other = stage.callers["other-node"]
    exists, absent = (
        issue(stage.cluster, service, name, other)
        for service, name in (("red", "held"), ("no-such", "no-such"))
    )
    assert exists.status == absent.status
    assert exists.body == absent.body
    assert exists.status == 403


def test_deployer_sees_only_what_carries_his_labels(stage: Stage) -> None:
    """The list is open to them, what is not theirs is not in it, and naming it reads as absent."""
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


def test_request_id_is_bound_to_its_caller_and_its_body(stage: Stage) -> None:
    """An answer is not read by another caller, nor is another body believed to be done."""
    header = {"strongroom-request-id": format_id(Entropy().token(16))}
    path = "/v1/secrets?name=once&label=team=red"
    first = stage.cluster.call("POST", path, b"one", headers=header)
    assert stage.cluster.call("POST", path, b"one", headers=header).body == first.body
    for body, credential in ((b"two", None), (b"one", stage.callers["red-deployer"])):
        answer = stage.cluster.call("POST", path, body, headers=header, credential=credential)
        assert answer.status == 409
        assert answer.body["code"] == "request_id_reused"


def test_identity_is_taken_from_no_header(stage: Stage) -> None:
    """What proxies pass on names nobody here."""
    assert stage.cluster.operator is not None
    spoofed = {
        "x-forwarded-client-cert": "URI=spiffe://test.strongroom/operator/admin",
        "x-ssl-client-cert": stage.cluster.operator.chain_pem.split(b"-----")[2].hex(),
        "forwarded": "for=127.0.0.1;by=admin",
        "authorization": "Bearer admin",
        "x-forwarded-for": "127.0.0.1",
    }
    node = stage.callers["node"]
    answer = stage.cluster.call("GET", "/v1/operators", credential=node, headers=spoofed)
    assert answer.status == 403
    with pytest.raises(ClusterError):
        stage.cluster.call("GET", "/v1/operators", credential=bare(stage.cluster), headers=spoofed)
