"""Tests the requests and responses of the main API routes. Permissions are tested elsewhere."""

import asyncio
import json

import pytest

from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Caller
from tests.harness.clusters.issuing import IssueCaller
from tests.harness.components.applications import build_mocked_applications
from tests.unit.api.lab import ApiLab, ApiResponse, send_request

VALUE = b"\x00value-canary\xff"


async def request_value(
    lab: ApiLab, service: str, secret: str, caller: Caller, client: IssueCaller | None = None
) -> ApiResponse:
    await lab.control.run_rounds(lab.control.duty())
    assert caller.identity is not None
    client = client or IssueCaller(caller.identity.subject)
    body = json.dumps(client.build_request(service, secret)).encode()
    return await send_request(lab.api, "POST", "/v1/issue", body, caller=caller)


async def test_node_requesting_a_secret_gets_400_unless_it_sends_a_valid_encryption_key(
    lab: ApiLab,
):
    await lab.control.create_secret("db", VALUE)
    await lab.control.create_service("red", "db")
    caller = await lab.join_node("one")
    await lab.control.run_rounds(lab.control.duty())
    offers: tuple[dict[str, object], ...] = (
        {}, {"envelope_keys": []}, {"envelope_keys": [["x25519", "AAAA"]]},
    )  # fmt: skip
    for more in offers:
        body = json.dumps({"service": "red", "secret": "db", **more}).encode()
        response = await send_request(lab.api, "POST", "/v1/issue", body, caller=caller)
        assert response.status == 400
        assert response.body["code"] == "invalid_request"


async def test_secret_routes_never_return_the_value(lab: ApiLab) -> None:
    responses = [
        await lab.request("POST", "/v1/secrets?name=db&label=team%3Dred", VALUE),
        await lab.request("GET", "/v1/secrets"),
        await lab.request("GET", "/v1/secrets/db"),
        await lab.request("POST", "/v1/secrets/db/versions", VALUE + b"2"),
        await lab.request(
            "PATCH", "/v1/secrets/db/labels", {"add": {"a": "b"}, "remove": ["team"]}
        ),
        await lab.request("DELETE", "/v1/secrets/db"),
    ]
    assert [response.status for response in responses] == [201, 200, 200, 200, 200, 200]
    assert not any(b"value-canary" in response.content for response in responses)


@pytest.mark.parametrize(
    "target", ["/v1/secrets?name=new", "/v1/secrets/db/versions", "/v1/configs?name=new"]
)
async def test_multipart_form_is_refused_as_a_value(lab: ApiLab, target: str) -> None:
    """`curl -F` wraps a value in a multipart form, whose boundaries and headers would otherwise be
    stored as part of the secret. `curl -d` also declares a form content type, but sends the bare
    value, so it is accepted.
    """
    await lab.control.create_secret("db", VALUE)
    form = b'--x\r\nContent-Disposition: form-data; name="file"\r\n\r\npw\r\n--x--\r\n'
    headers = {"Content-Type": "multipart/form-data; boundary=x"}
    refused = await lab.request("POST", target, form, headers=headers)
    assert refused.status == 400
    assert refused.body["code"] == "invalid_request"
    assert "--data-binary @FILE" in refused.body["message"]
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    assert (await lab.request("POST", target, b"pw", headers=headers)).status in {200, 201}


async def test_delivered_secret_is_encrypted_to_the_callers_key_and_carries_its_version(
    lab: ApiLab,
):
    await lab.control.create_secret("db", VALUE)
    await lab.control.create_service("red", "db")
    caller = await lab.join_node("one")
    assert caller.identity is not None
    client = IssueCaller(caller.identity.subject)
    response = await request_value(lab, "red", "db", caller, client)
    assert response.status == 200
    assert b"value-canary" not in response.content
    assert client.decrypt_value(response.content, response.headers["strongroom-envelope"]) == VALUE
    assert response.headers["strongroom-version"] == "1"
    assert response.headers["cache-control"] == "no-store"
    assert response.headers["content-type"] == "application/octet-stream"


async def test_node_gets_the_same_refusal_for_unassigned_and_missing_secrets(lab: ApiLab) -> None:
    await lab.control.create_secret("db", VALUE)
    before = [
        await request_value(lab, "red", "db", await lab.join_node("one")),
        await request_value(lab, "red", "none", await lab.join_node("two")),
    ]
    assert {(response.status, response.body["message"]) for response in before} == {
        (403, PermissionDenied.default_message)
    }


async def test_operator_cannot_fetch_a_secret_from_the_route_that_delivers_to_nodes(lab: ApiLab):
    response = await lab.request("POST", "/v1/issue", IssueCaller("ada").build_request("red", "db"))
    assert response.status == 403


@pytest.mark.parametrize("how_many", [{"global": True}, {"replicas": 2}])
async def test_putting_back_an_inspected_service_spec_changes_nothing(
    lab: ApiLab, how_many: dict[str, object]
) -> None:
    draft = {"name": "red", "on_change": {"signal": "HUP"}, "health": {"process": True}}
    await lab.request("POST", "/v1/services", {**draft, **how_many})
    shown = (await lab.request("GET", "/v1/services/red")).body["spec"]
    response = await lab.request("PUT", "/v1/services/red", {"spec": shown})
    assert response.status == 200
    assert response.body["unchanged"] is True


@pytest.mark.parametrize("query", ["", "?skip_same=false", "?skip_same=true"])
async def test_rollback_after_a_repeated_put_undoes_the_change(lab: ApiLab, query: str) -> None:
    await lab.request("POST", "/v1/services", {"name": "red", "replicas": 1})
    for _ in range(2):
        body = {"spec": {"name": "red", "replicas": 2}}
        assert (await lab.request("PUT", f"/v1/services/red{query}", body)).status == 200
    assert (await lab.request("POST", "/v1/services/red/rollback")).status == 200
    assert (await lab.request("GET", "/v1/services/red")).body["spec"]["replicas"] == 1


@pytest.mark.parametrize(
    ("method", "target", "body"),
    [
        ("POST", "/v1/services", {"replicas": 1}),
        ("POST", "/v1/services", {"name": "blue", "replicas": None}),
        ("PUT", "/v1/services/red", {"spec": {"name": "blue"}}),
    ],
)
async def test_service_with_missing_or_wrong_name_or_null_replicas_gets_400(
    lab: ApiLab, method: str, target: str, body: object
) -> None:
    await lab.control.create_service("red")
    assert (await lab.request(method, target, body)).status == 400


async def test_rollout_long_poll_returns_when_the_rollout_finishes(lab: ApiLab) -> None:
    control = lab.control
    node_id = await control.join("one")
    await control.create_secret("db")
    created = await lab.request(
        "POST", "/v1/services", {"name": "red", "uid": 20_001, "references": [{"source": "db"}]}
    )
    duty = control.duty()
    await control.run_rounds(duty)
    rollout = created.body["rollout"]
    waiting = asyncio.create_task(lab.request("GET", f"/v1/rollouts/{rollout}?wait=30"))
    await asyncio.sleep(0.05)
    assert not waiting.done()
    await control.report_mounted("red", node_id, {"db": 1})
    await control.run_rounds(duty)
    async with asyncio.timeout(20):
        assert (await waiting).body["done"] is True


async def test_long_poll_for_a_rollout_has_a_maximum_wait(lab: ApiLab) -> None:
    created = await lab.request(
        "POST", "/v1/services", {"name": "red", "uid": 20_001, "references": []}
    )
    rollout = created.body["rollout"]
    pending = await lab.request("GET", f"/v1/rollouts/{rollout}?wait=0.05")
    assert pending.status == 200
    assert pending.body["done"] is False
    assert (await lab.request("GET", f"/v1/rollouts/{rollout}?wait=31")).status == 400


async def test_admin_can_manage_nodes_tokens_and_operators(lab: ApiLab) -> None:
    await lab.control.join("one")
    token = await lab.request("POST", "/v1/tokens", {"role": "worker", "ttl_s": 60})
    assert token.body["token"].startswith("SRTKN-1-")
    (listed,) = [
        t for t in (await lab.request("GET", "/v1/tokens")).body["tokens"] if t["uses_left"]
    ]
    assert token.body["token"].rpartition("-")[2] not in repr(listed)
    changed = await lab.request("PATCH", "/v1/nodes/one", {"add_labels": {"zone": "a"}})
    assert changed.status == 200
    assert (await lab.request("GET", "/v1/nodes/one")).body["labels"] == {"zone": "a"}
    added = await lab.request("POST", "/v1/operators", {"name": "dan", "role": "auditor"})
    assert added.status == 201
    assert (await lab.request("DELETE", "/v1/nodes/one")).status == 200
    assert (await lab.request("DELETE", "/v1/operators/dan")).status == 200
    assert (await lab.request("DELETE", f"/v1/tokens/{listed['id']}")).status == 200


# --- anonymous callers ---------------------------------------------------------------------------


@pytest.mark.parametrize(("ready", "status"), [((True, ""), 200), ((False, "no quorum"), 503)])
async def test_readyz_returns_200_when_ready_and_503_otherwise(
    lab: ApiLab, ready: tuple[bool, str], status: int
) -> None:
    lab.ready = ready
    response = await lab.send_anonymously("GET", "/readyz")
    assert response.status == status
    assert response.body == {"ready": ready[0], "reason": ready[1]}
    assert (await lab.send_anonymously("GET", "/healthz")).status == 200
    assert (await lab.send_anonymously("HEAD", "/readyz")).status == status
    assert (await lab.send_anonymously("HEAD", "/healthz")).status == 200


async def test_metrics_listener_accepts_head_requests() -> None:
    app = build_mocked_applications()["metrics"]
    for path in ("/healthz", "/readyz", "/metrics"):
        assert (await send_request(app, "HEAD", path)).status == 200
    assert (await send_request(app, "POST", "/readyz")).headers["allow"] == "GET, HEAD"


async def test_trust_bundle_needs_no_authentication(lab: ApiLab) -> None:
    response = await lab.send_anonymously("GET", "/v1/ca")
    assert set(response.body) == {"format", "roots", "control", "workload"}


async def test_second_manager_cannot_join_a_sqlite_cluster(lab: ApiLab) -> None:
    fields = ("token", "csr", "hpke_key", "unlock_verifier", "name")
    addresses = ("api_address", "join_address", "peer_address")
    response = await lab.send_anonymously(
        "POST", "/v1/join-manager", dict.fromkeys(fields + addresses, "")
    )
    assert response.status == 409
    assert response.body["code"] == "wrong_engine"
