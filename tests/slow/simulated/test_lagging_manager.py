"""A request sees every change that was acknowledged before it began, whichever manager it reaches.

`test_three_managers.py` shows that for commands. These tests cover the other APIs, a barrier that
fails, and simultaneous writes. No request carries a revision.
"""

import asyncio
import contextlib
import time
from functools import partial
from urllib.parse import urlsplit

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from strongroom.cluster.api.edge import BRIEF_S, Edge
from strongroom.cluster.api.error_map import REVISION_HEADER
from strongroom.cluster.control.issuing import Request
from strongroom.cluster.features.sign_on.provider import Web
from strongroom.cluster.manager.listeners import JOIN_RATE
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.ids import Incarnation, Revision
from tests.harness.clusters.running import TRUST_DOMAIN, parse_response
from tests.harness.security.attacker import build_anonymous_credential, enrol_operator
from tests.harness.servers.id_tokens import CLIENT_ID, SigningProvider, build_claims, sign_id_token
from tests.harness.simulation.processes import simulated_cluster

LAG_S = 1.5
LOGINS = [
    "join",
    "return",
    "trust",
    "enrol",
    "join-manager",
    "login",
    "login/code",
    "login/password",
]


class ThreeManagers:
    """Writes go to m1, and `ask` goes to m2, whose view lags."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.engine = cluster.members.engine("m2")
        self.engine.lag_s = LAG_S

    def write(self, method, path, body=None, by=None, at=0):
        response = self.ask(method, path, body, by, at)
        assert response.status < 300, response
        return response.body

    def ask(self, method, path, body=None, by=None, at=1):
        managers, credential = [self.cluster.managers[at]], by or self.cluster.operator
        return self.cluster.call(method, path, body, credential=credential, managers=managers)

    def ask_anonymously(self, path, body=b"{}", method="POST"):
        reply = request(
            [self.cluster.managers[1].join], method, f"/v1/{path}", body=body,
            context=build_anonymous_credential(self.cluster).context(),
            trust_domain=TRUST_DOMAIN, timeout_s=60,
        )  # fmt: skip
        return parse_response(reply.status, reply.body, reply.headers)

    def add_operator(self, name, role):
        credential = enrol_operator(self.cluster, name, role)
        time.sleep(LAG_S)
        return credential

    def run_together(self, *calls, pause_s=0.0):
        """Start each call `pause_s` after the previous one, and return their results."""

        async def start(call, turn):
            await asyncio.sleep(turn * pause_s)
            return await asyncio.to_thread(call)

        async def gather():
            return await asyncio.gather(*(start(call, turn) for turn, call in enumerate(calls)))

        return self.cluster.members.loop.run_until_complete(gather())


@pytest.fixture
def three():
    with simulated_cluster(managers=3) as cluster:
        yield ThreeManagers(cluster)


def test_every_api_shows_a_secret_that_another_manager_has_just_stored(three):
    paths = ["/v1/secrets/{}", "/secrets/{}", "/v1/secret/metadata/{}", "/v1/secrets/{}/versions"]
    for number, path in enumerate(paths):
        three.write("POST", f"/v1/secrets?name=db{number}", b"value")
        assert three.ask("GET", path.format(f"db{number}")).status == 200, path


def test_status_and_root_see_what_another_manager_has_just_stored(three):
    three.write("POST", "/v1/secrets?name=db", b"value")
    assert three.ask("GET", "/v1/status").body["secrets"] == 1
    three.write("POST", "/v1/operators", {"name": "ben", "role": "admin"})
    listed = three.cluster.managers[1].admin("GET", "/v1/operators").body["operators"]
    assert "ben" in [operator["name"] for operator in listed]


def test_login_obeys_sign_on_settings_that_another_manager_has_just_stored(three, monkeypatch):
    provider = SigningProvider("https://idp.test", "")

    def call_provider(_web, _method, url, _body, _headers):
        return provider.handle_get(urlsplit(url).path)

    def log_in():
        csr = make_csr(new_key())
        claims = build_claims("bob", Request.of(csr).digest, time.time(), groups=["root"])
        body = {"id_token": sign_id_token(provider.signers[0], claims), "csr": csr}
        return three.ask_anonymously("login", msgspec.json.encode(body))

    monkeypatch.setattr(Web, "_call", call_provider)
    settings = {"issuer": provider.issuer, "client_id": CLIENT_ID}
    three.write("PUT", "/v1/sign-on", settings)
    assert three.ask_anonymously("login", None, "GET").status == 200
    three.write("PUT", "/v1/sign-on", {**settings, "required_groups": ["staff"]})
    assert log_in().status == 403
    three.write(
        "PUT", "/v1/sign-on", {**settings, "admin_group": "root", "remove_restrictions": True}
    )
    assert log_in().body["role"] == "admin"


def read_after_removal(three, name="ben"):
    """Return whether an operator can list secrets at m2, just after their removal at m1."""
    removed = three.add_operator(name, "admin")
    three.write("DELETE", f"/v1/operators/{name}")
    try:
        return three.ask("GET", "/v1/secrets", by=removed).status == 200
    except errors.ClusterError:
        return False  # the removal has closed the connection


@pytest.mark.threat("T-182")
def test_removed_operator_reads_nothing_at_a_manager_that_lags(three):
    assert not read_after_removal(three)


@pytest.mark.control("T-182", without="cluster/api/edge.py::Edge.barrier")
def test_removed_operator_would_read_at_a_manager_that_lags_without_the_barrier(three, monkeypatch):
    assert not read_after_removal(three)
    monkeypatch.setattr(Edge, "barrier", lambda _edge: asyncio.sleep(0, result=True))
    assert read_after_removal(three, "eve")


def test_manager_that_was_just_cut_off_refuses_reads_but_can_be_diagnosed(three):
    with three.cluster.members.cut_off("m2"):
        began_s = three.cluster.members.loop.time()
        assert three.cluster.managers[1].admin("GET", "/v1/nodes").status == 200
        assert three.cluster.members.loop.time() - began_s < BRIEF_S + 0.5
        refused = three.ask("GET", "/v1/secrets")
        assert refused.body["code"] == "no_quorum"
        assert three.cluster.managers[0].api in refused.headers["strongroom-managers"]
        assert three.ask("GET", "/v1/status").status == 200


@pytest.mark.parametrize("path", ["/v1/status", "/v1/managers"])
def test_survivor_that_missed_the_clients_last_change_can_be_diagnosed(three, path):
    def ask(path, revision):
        return request(
            [three.cluster.managers[1].api], "GET", path, headers={REVISION_HEADER: str(revision)},
            context=three.cluster.operator.context(), trust_domain=TRUST_DOMAIN, timeout_s=60,
        ).status  # fmt: skip

    with three.cluster.members.cut_off("m2"):
        seen = Revision.parse(three.write("POST", "/v1/secrets?name=db", b"value")["revision"])
        assert ask(path, seen) == 200
        assert ask("/v1/secrets", seen) == 503
        # A manager that a recovery has left behind must not speak for the recovered cluster.
        assert ask(path, Revision(Incarnation(seen.incarnation.counter + 1, "later"), 1)) == 503


def test_survivor_that_does_not_know_the_operator_names_the_admin_socket(three):
    with three.cluster.members.cut_off("m2"):
        refused = three.ask("GET", "/v1/status", by=three.add_operator("ben", "admin")).body
    assert refused["code"] == "no_quorum"
    assert "`strongroom status --admin-socket`" in refused["message"]


@pytest.mark.parametrize(("after_s", "code"), [(0, "outcome_unknown"), (2.1, "no_quorum")])
def test_create_at_a_manager_that_is_cut_off_ends_as_soon_as_a_rotation(three, after_s, code):
    def send(path):
        began_s = three.cluster.members.loop.time()
        return three.ask("POST", path, b"new"), three.cluster.members.loop.time() - began_s

    three.write("POST", "/v1/secrets?name=db", b"value")
    with three.cluster.members.cut_off("m2"):
        time.sleep(after_s)
        (created, create_s), (rotated, rotation_s) = three.run_together(
            partial(send, "/v1/secrets?name=other"), partial(send, "/v1/secrets/db/versions")
        )
    assert rotated.body["code"] == "no_quorum"
    assert create_s < rotation_s + 0.5
    assert created.body["code"] == code
    assert three.cluster.managers[0].api in created.headers["strongroom-managers"]


def test_create_waits_for_slow_disks_while_the_majority_responds(three):
    three.cluster.members.store.sync_s = 7
    assert three.ask("POST", "/v1/secrets?name=db", b"value").status == 201


def test_read_waits_out_an_election(three):
    three.engine.switch(cut_off=True)
    three.cluster.members.loop.call_later(BRIEF_S + 1, partial(three.engine.switch, cut_off=False))
    assert three.ask("GET", "/v1/secrets").status == 200


@pytest.mark.parametrize("failure", [errors.StorageFull, errors.StoreRolledBack])
def test_failed_barrier_stops_previews_and_members_writes_but_not_a_repair(three, failure):
    async def fail():
        raise failure

    bob = three.add_operator("bob", "member")
    team = {"name": "red", "members": {"bob": "control"}, "grants": {"team=red": "control"}}
    three.write("POST", "/v1/teams", team)
    three.write("POST", "/v1/secrets?name=db", b"value")
    time.sleep(LAG_S)
    three.engine.barrier = fail
    created = three.ask("POST", "/v1/secrets?name=own&label=team%3Dred", b"value", by=bob)
    assert created.body["code"] == failure.code
    assert three.ask("POST", "/v1/secrets/db/preview", {}).body["code"] == failure.code
    assert three.ask("GET", "/v1/secrets", by=bob).body["secrets"] == []
    assert three.ask("DELETE", "/v1/secrets/db").status == 200


def test_every_login_is_refused_alike_before_its_body_is_read_if_the_barrier_fails(three):
    with three.cluster.members.cut_off("m2"):
        refusals = [three.ask_anonymously(path).body for path in LOGINS]
    assert {(refusal["code"], refusal["message"]) for refusal in refusals} == {
        ("no_quorum", errors.NoQuorum.default_message)
    }


def test_anonymous_caller_reaches_the_barrier_only_within_the_rate_limit(three, monkeypatch):
    barrier, reached = Edge.barrier, []
    monkeypatch.setattr(Edge, "barrier", lambda edge: reached.append(edge) or barrier(edge))
    time.sleep(LAG_S)
    statuses = [three.ask_anonymously("join").status for _ in range(int(JOIN_RATE.burst) + 10)]
    assert 429 in statuses
    assert len(reached) == len(statuses) - statuses.count(429)


def test_admins_create_skips_the_barrier_unless_it_is_refused(three, monkeypatch):
    barrier, reached = Edge.barrier, []
    monkeypatch.setattr(Edge, "barrier", lambda edge: reached.append(edge) or barrier(edge))
    three.write("POST", "/v1/secrets?name=db", b"value", at=1)
    assert not reached
    three.write("DELETE", "/v1/secrets/db")
    assert three.ask("POST", "/v1/secrets?name=db", b"value").status == 201


def test_create_obeys_a_quota_that_another_manager_has_just_stored(three):
    project = {"name": "red", "label": {"team": "red"}, "max_secrets": 0}
    three.write("POST", "/v1/projects", project)
    created = three.ask("POST", "/v1/secrets?name=db&label=team%3Dred", b"value")
    assert created.body["code"] == "quota_reached"


def test_create_recognises_a_value_that_another_manager_has_just_marked_as_exposed():
    with simulated_cluster(managers=3, agents=1) as cluster:
        cluster.create_secret("db", b"stolen")
        cluster.create_service("web", 1001, "db")
        time.sleep(20)
        three = ThreeManagers(cluster)
        three.write("POST", "/v1/nodes/n1/evict", {"rotate": True})
        assert three.ask("POST", "/v1/secrets?name=copy", b"stolen").body["exposed_by"] == "n1"


@pytest.mark.parametrize("removal_is_first", [True, False])
@pytest.mark.parametrize(
    ("method", "path", "fields"),
    [("PATCH", "/v1/teams/red", {}), ("POST", "/v1/teams", {"name": "blue"})],
    ids=["update", "create"],
)
def test_removed_operator_is_in_no_team_after_a_simultaneous_change(
    three, method, path, fields, removal_is_first
):
    three.write("POST", "/v1/operators", {"name": "bob", "role": "member"})
    three.write("POST", "/v1/teams", {"name": "red"})
    time.sleep(LAG_S)
    three.cluster.members.store.sync_s = 0.5  # both are decided before either is committed
    calls = [
        partial(three.write, "DELETE", "/v1/operators/bob"),
        partial(three.ask, method, path, {**fields, "members": {"bob": "control"}}, at=2),
    ]
    three.run_together(*(calls if removal_is_first else calls[::-1]), pause_s=0.1)
    assert not any(team["members"] for team in three.write("GET", "/v1/teams")["teams"])


def test_removed_operator_has_no_signing_key_that_they_added_at_the_same_time(three):
    ben = three.add_operator("ben", "admin")
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    body = {
        "public_key": key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    }

    def add_key():
        with contextlib.suppress(errors.ClusterError):  # the removal may close the connection
            three.write("POST", "/v1/signing-keys", body, at=2, by=ben)

    three.cluster.members.store.sync_s = 0.5
    three.run_together(add_key, partial(three.write, "DELETE", "/v1/operators/ben"), pause_s=0.1)
    assert three.write("GET", "/v1/signing-keys")["keys"] == []
