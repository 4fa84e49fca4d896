"""Test a real manager's Docker-compatible API: object versions, permissions, audit and filters."""

import json
import time
from base64 import b64encode
from urllib.parse import quote

import pytest

from tests.harness.clusters.running import Credential, running_cluster, wait_until
from tests.harness.security.attacker import enrol_operator

RED = {"team": "red"}


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=1) as made:
        for team in ("red", "blue"):
            made.ok("POST", f"/v1/secrets?name={team}&label=team={team}", team.encode())
        made.ok("POST", "/v1/configs?name=site&label=team=red", b"site")
        made.create_service("web", 24_401, "red", labels=RED)
        made.create_service("other", 24_402, "blue", labels={"team": "blue"}, replicas=0)
        yield made


@pytest.fixture(scope="module")
def red(cluster):
    return enrol_operator(cluster, "red", "deployer", team="red")


def update_service(cluster, service, query="", **more):
    path = f"/services/{service['ID']}/update?version={service['Version']['Index']}{query}"
    return cluster.call("POST", path, service["Spec"], **more)


def list_objects(cluster, path, credential=None, **filters):
    query = quote(json.dumps({key.replace("_", "-"): [value] for key, value in filters.items()}))
    mark = "&" if "?" in path else "?"
    return cluster.call("GET", f"{path}{mark}filters={query}", credential=credential)


def test_service_update_based_on_an_outdated_service_version_is_refused(cluster):
    service = cluster.ok("GET", "/services/web")
    service["Spec"]["Labels"]["a"] = "1"
    assert update_service(cluster, service).status == 200
    service["Spec"]["Labels"]["a"] = "2"
    for query in ("", "&rollback=previous"):
        refused = update_service(cluster, service, query)
        assert refused.status == 409
        assert "update out of sequence" in str(refused.body)
    assert cluster.ok("GET", "/v1/services/web")["spec"]["labels"] == {**RED, "a": "1"}


@pytest.mark.threat("T-167")
def test_docker_api_gives_a_deployer_no_access_to_other_teams(cluster, red):
    blue = cluster.ok("GET", "/secrets/blue")["ID"]
    refusals = []
    for name, secret_id in (("blue", blue), ("blue", "x"), ("none", "x")):
        service = cluster.ok("GET", "/services/web")
        added = {"SecretName": name, "SecretID": secret_id, "File": {"Name": "loot"}}
        service["Spec"]["TaskTemplate"]["ContainerSpec"]["Secrets"].append(added)
        refused = update_service(cluster, service, credential=red)
        refusals.append((refused.status, refused.body["message"].replace(name, "")))
    assert len(set(refusals)) == 1
    assert cluster.agents[0].read("web", "loot") is None

    other = cluster.ok("GET", "/services/other")
    assert update_service(cluster, other, credential=red).status == 403
    assert cluster.call("DELETE", f"/services/{other['ID']}", credential=red).status == 403
    exists, absent = (
        cluster.call("GET", f"/secrets/{prefix}", credential=red)
        for prefix in (blue[:12], "a" * 12)
    )
    assert exists.status == absent.status
    assert exists.body == absent.body
    assert list_objects(cluster, "/secrets", red, id=blue[:12]).body == []


def test_vault_api_shows_a_deployer_only_the_secret_metadata_of_their_own_team(cluster, red):
    assert cluster.call("GET", "/v1/secret/metadata", credential=red).body["data"]["keys"] == [
        "red"
    ]
    for path in ("metadata/blue", "metadata/none", "data/red"):
        assert cluster.call("GET", f"/v1/secret/{path}", credential=red).status == 403
    node = Credential.load_from_node(cluster.agents[0].data_dir)
    for path in ("secret/metadata", "secret/metadata/red", "sys/internal/ui/mounts/secret"):
        assert cluster.call("GET", f"/v1/{path}", credential=node).status == 403


def test_deployer_sees_node_names_and_states_but_no_labels_or_addresses(cluster, red):
    cluster.ok("PATCH", "/v1/nodes/n1", {"add_labels": {"zone": "a"}})
    (node,) = cluster.call("GET", "/nodes", credential=red).body
    assert node["Description"]["Hostname"] == "n1"
    assert node["Status"]["State"] == "ready"
    assert node["Spec"]["Labels"] == {}
    assert node["Status"]["Addr"] == ""
    assert cluster.call("GET", "/nodes/m1", credential=red).status == 403
    assert list_objects(cluster, "/nodes", red, label="zone=a").status == 400


def test_docker_api_changes_are_audited_like_native_api_changes(cluster, red):
    cluster.create_service("audited", 24_403, labels=RED, replicas=0)
    service = cluster.ok("GET", "/services/audited")
    service["Spec"]["Labels"]["a"] = "b"
    assert update_service(cluster, service, credential=red).status == 200
    service["Version"]["Index"] += 1
    assert update_service(cluster, service, "&rollback=previous", credential=red).status == 200
    assert cluster.call("DELETE", "/services/audited", credential=red).status == 200
    entries = cluster.ok("GET", "/v1/audit")["entries"]
    actions = {
        entry["action"] for entry in entries if "audited" in str(entry) and "red" in entry["caller"]
    }
    assert actions == {"service.update", "service.rollback", "service.remove"}
    label = {"object": "service/audited", "setting": "label", "old": None, "new": "a=b"}
    assert [e["address"] for e in entries if label in e.get("changes", ())] == ["127.0.0.1"]


@pytest.mark.parametrize(("kind", "uid"), [("Secret", 24_405), ("Config", 24_406)])
def test_secret_or_config_can_be_removed_once_no_service_uses_it(cluster, red, kind, uid):
    name, path = f"swap-{uid}", f"/{kind.lower()}s"
    cluster.create_service(name, uid, labels=RED)
    for source in ("old", "new"):
        cluster.ok("POST", f"/v1{path}?name={source}&label=team=red", source.encode())
        service = cluster.ok("GET", f"/services/{name}")
        reference = {f"{kind}Name": source, "File": {"Name": "file"}}
        service["Spec"]["TaskTemplate"]["ContainerSpec"][f"{kind}s"] = [reference]
        assert update_service(cluster, service).status == 200
    wait_until(lambda: cluster.agents[0].read(name, "file") == b"new", "the node has swapped")
    assert cluster.call("DELETE", f"{path}/new", credential=red).status == 400
    assert cluster.call("DELETE", f"{path}/old", credential=red).status == 204
    assert cluster.call("GET", f"{path}/old").status == 404
    assert cluster.agents[0].read(name, "file") == b"new"
    cluster.ok("DELETE", f"/services/{name}")


def test_changing_labels_through_the_docker_api_keeps_placement_restrictions(cluster):
    node, confined = cluster.add_agent(), {"add": ["node.name==n1"], "confirmed": True}
    cluster.ok("PATCH", "/v1/nodes/n2/reservation", {"add": ["team=green"], "confirmed": True})
    cluster.ok("POST", "/v1/secrets?name=confined&label=team=green", b"v")
    cluster.ok("PATCH", "/v1/secrets/confined/confinement", confined)
    for path in ("/nodes/n2", "/secrets/confined"):
        found = cluster.ok("GET", path)
        found["Spec"]["Labels"]["a"] = "b"
        cluster.ok("POST", f"{path}/update?version={found['Version']['Index']}", found["Spec"])
    assert cluster.node("n2")["reserved_for"] == ["team=green"]
    assert cluster.ok("GET", "/v1/secrets/confined")["confined_to"] == ["node.name==n1"]

    cluster.create_service("green", 24_404, labels={"team": "green"}, replicas=2)
    service = cluster.ok("GET", "/services/green")
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["Secrets"] = [{"SecretName": "confined"}]
    assert update_service(cluster, service).status == 200
    wait_until(lambda: cluster.agents[0].read("green", "confined"), "the allowed node has it")
    wait_until(lambda: not node.mount("green").exists(), "the other node lost the service")
    cluster.ok("DELETE", "/services/green")


def test_auditor_can_inspect_a_config_but_not_see_its_content(cluster, red):
    auditor = enrol_operator(cluster, "auditor", "auditor")
    assert cluster.call("GET", "/configs/site", credential=auditor).body["Spec"] == {
        "Name": "site", "Labels": RED,
    }  # fmt: skip
    assert cluster.call("GET", "/configs/site", credential=red).body["Spec"]["Data"] == "c2l0ZQ=="


@pytest.mark.parametrize(
    ("path", "name"),
    [("/secrets", "red"), ("/configs", "site"), ("/services", "web"), ("/nodes", "n1")],
)
def test_objects_are_found_by_name_id_and_id_prefix(cluster, path, name):
    found = cluster.ok("GET", f"{path}/{name}")["ID"]
    for text in (found, found[:8]):
        assert cluster.ok("GET", f"{path}/{text}")["ID"] == found
        assert [row["ID"] for row in list_objects(cluster, path, id=text).body] == [found]
    assert [row["ID"] for row in list_objects(cluster, path, name=name).body] == [found]
    assert cluster.call("DELETE", f"{path}/{found[:2]}").status == 404


NOTHING = {"id": "0", "name": "zzz", "label": "zzz"}
FILTERS = {
    "/secrets": {**NOTHING, "names": "re"},
    "/configs": {**NOTHING, "names": "si"},
    "/services": {**NOTHING, "mode": "global", "runtime": "plugin"},
    "/nodes": {**NOTHING, "node.label": "zzz", "membership": "pending"},
    "/tasks": {
        **NOTHING,
        "node": "0",
        "service": "0",
        "desired_state": "accepted",
        "runtime": "plugin",
    },
}


@pytest.mark.parametrize("path", FILTERS)
def test_list_filters_are_applied_or_refused_but_never_ignored(cluster, path):
    assert list_objects(cluster, path).body
    for key, value in FILTERS[path].items():
        assert list_objects(cluster, path, **{key: value}).body == [], key
    for key in ("unknown", "role", "mode", "runtime", "membership", "desired_state"):
        assert list_objects(cluster, path, **{key: "zzz"}).status == 400


def test_tasks_can_be_filtered_by_service_and_node(cluster):
    (task,) = list_objects(cluster, "/tasks", service="web").body
    for key, name, found in (("service", "web", task["ServiceID"]), ("node", "n1", task["NodeID"])):
        for text in (name, found, found[:8]):
            assert [row["ID"] for row in list_objects(cluster, "/tasks", **{key: text}).body] == [
                task["ID"]
            ]


def test_events_can_be_filtered_by_the_object_that_they_concern(cluster):
    def events(**filters):
        query = quote(json.dumps({key: [value] for key, value in filters.items()}))
        found = cluster.call("GET", f"/events?since=1&until={time.time()}&filters={query}")
        return found.body["Actor"]["Attributes"]["name"] if found.body else None

    secret = cluster.ok("GET", "/secrets/red")["ID"]
    assert [events(secret=text) for text in ("red", secret, secret[:8])] == ["red"] * 3
    assert events(config="red") is None
    assert events(secret="red", scope="local") is None


def test_update_response_does_not_reveal_whether_a_guessed_secret_value_is_correct(cluster, red):
    def relabel(path, content, labels):
        found = cluster.ok("GET", path)
        spec = {**found["Spec"], "Labels": labels, "Data": b64encode(content).decode()}
        path = f"{path}/update?version={found['Version']['Index']}"
        response = cluster.call("POST", path, spec, credential=red)
        return response.status, response.body

    cluster.ok("POST", "/v1/configs?name=hidden&label=team=blue", b"hidden")
    assert relabel("/configs/site", b"site", {**RED, "a": "1"})[0] == 200
    assert relabel("/configs/site", b"other", RED)[0] == 400
    assert cluster.ok("GET", "/v1/configs/site")["labels"] == {**RED, "a": "1"}
    for path, content in (("/secrets/red", b"red"), ("/configs/hidden", b"hidden")):
        assert relabel(path, content, RED) == relabel(path, b"guess", RED)


def test_error_for_unsupported_docker_route_suggests_an_equivalent_strongroom_command(cluster):
    for method, path, command in (
        ("POST", "services/create", "service create"),
        ("GET", "services/web/logs", "service logs"),
        ("POST", "swarm/update", "ca rotate root"),
    ):
        refused = cluster.call(method, f"/v1.41/{path}")
        assert refused.status == 501
        assert f"`strongroom {command}" in refused.body["message"]
