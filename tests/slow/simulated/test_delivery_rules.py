"""Each rule that withholds secrets from a node is enforced on every path to that node.

The paths are agent sessions, requests for secrets or certificates, and task placement. A node runs
the service `web` when a rule starts to apply. Placement is paused, so that each other path must
refuse on its own. The agent is fake, because a real one requests only what is assigned to it.
"""

import asyncio
import contextlib
from typing import NamedTuple

import pytest
from msgspec.structs import replace
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from strongroom.agent.membership.identity import DataDirectory
from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.engine.interface import Entry, Put
from strongroom.cluster.manager.duties import DUTY
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol import https_client, wire
from strongroom.cluster.protocol.api import (
    agents,
    configs,
    restrictions,
    secrets,
    services,
    signing,
    teams,
)
from strongroom.cluster.protocol.api.nodes import remove_node
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.responses import checked
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState, name_id
from strongroom.cluster.store.records.secrets import value_id
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.fakes.agent_messages import build_agent_hello, respond_as_agent
from tests.harness.simulation.cluster import TRUST_DOMAIN, simulate
from tests.harness.simulation.skipping_loop import TIMEOUT_S


class Row(NamedTuple):
    session: str
    issue: str
    certificate: str
    service_ps: str
    """The error that `service ps` shows for the task."""
    old_task: str
    """The reason why placement ended the existing task, or "stays"."""
    new_task: bool
    """Whether placement gives the node a task of a new service with the same secret."""


YES, NO = True, False
DENIED = "permission_denied"
UNKNOWN = "unauthenticated"
BROKEN = "integrity_error"
EVICTED = f"node n1 was removed by spiffe://{TRUST_DOMAIN}/operator/ada"
RESERVED = "node n1 is reserved for a label that the service lacks"
CONFINED = "secret db is confined to other nodes than n1"
SIGNED = "it has a signing policy, and this node's agent cannot check images"

TABLE = {
    "unrestricted":     Row("value",       "value",   "issued",  "",       "stays",  YES),
    "evicted":          Row("evicted",     "evicted", "evicted", "",       EVICTED,  NO),
    "reserved":         Row("nothing",     DENIED,    DENIED,    RESERVED, RESERVED, NO),
    "confined":         Row("nothing",     DENIED,    DENIED,    CONFINED, CONFINED, NO),
    "signed":           Row("nothing",     DENIED,    DENIED,    "",       SIGNED,   NO),
    "signed checking":  Row("with policy", DENIED,    "issued",  "",       "stays",  YES),
    "lost":             Row("nothing",     DENIED,    DENIED,    "",       "stays",  YES),
    "lost checking":    Row("with policy", DENIED,    "issued",  "",       "stays",  YES),
    "waiting":          Row(UNKNOWN,       UNKNOWN,   UNKNOWN,   "",       "stays",  NO),
    "damaged":          Row("placeholder", BROKEN,    "issued",  "",       "stays",  NO),
    "damaged_policy":   Row("placeholder", DENIED,    "issued",  "",       "stays",  NO),
    "reserved damaged": Row("placeholder", DENIED,    DENIED,    RESERVED, "stays",  NO),
    "signed damaged":   Row("nothing",     DENIED,    DENIED,    "",       "stays",  NO),
}  # fmt: skip
"""The expected outcomes. Each key names the methods of `Conditions` that set up the case."""

FORMS = {
    "plain": [ReferenceDraft(source="db")],
    "pinned": [ReferenceDraft(source="db", version=1)],
    "previous": [ReferenceDraft(source="db", previous=True)],
    "template": [
        ReferenceDraft(source="url", config=True),
        ReferenceDraft(source="db", target="pw"),
    ],
}
"""How the services refer to `db`. With `pinned` and `previous`, version 1 is no longer primary. A
template can insert only a secret that its service has as a file too."""

CELLS_OF_RULES = {
    "_Evicted": ("evicted", {"new_task"}),
    "_Reserved": ("reserved", set(Row._fields)),
    "_Confined": ("confined", set(Row._fields)),
    "_Signed": ("signed", set(Row._fields) - {"service_ps"}),
    "_LostPolicy": ("lost", {"session", "issue", "certificate"}),
    "_Waiting": ("waiting", {"old_task"}),
    "_Damaged": ("damaged", {"session", "certificate", "new_task"}),
}
"""For each rule, the row of `TABLE` and the columns that change when the rule is removed. Evicted
and waiting nodes also fail to authenticate."""


class ScriptedNode:
    """A fake agent that connects to a manager with the certificate of node `n1`."""

    def __init__(self, cluster):
        data = cluster.path("n1", "web", "db").parents[2] / "data"
        identity = DataDirectory(data).fetch_identity()
        self.id = identity.id.subject
        self.checks_images = False
        self.policies = ()
        self.address = cluster.managers["m1"].config.api_address
        self.tls = client_context(identity.bundle.control, identity.chain_pem, identity.key_pem)
        self.keys = NodeKeys.generate(self.id).public_keys()

    def connect(self):
        return connect(f"wss://{self.address}/v1/session", ssl=self.tls, proxy=None, max_queue=None)

    async def use_session(self, socket, service_id):
        """Act as an agent on `socket`: receive the node's secrets, then request a service
        certificate.

        Return two strings. The first says what was delivered, such as "value" or "nothing". The
        second is "issued" or the certificate request's error code. If the manager refuses the
        session, both are that error's code.
        """
        hello = build_agent_hello(
            mounts="given", envelope_keys=self.keys, checks_images=self.checks_images
        )
        with contextlib.suppress(ConnectionClosed):  # the refusal is still to be read
            await socket.send(wire.encode(hello))
        delivered = "nothing"
        while True:
            match wire.decode_from_manager(await socket.recv()):
                case wire.InventoryRequest() | wire.UseRequest() as question:
                    inventory = wire.Inventory((), is_last=True, policies=self.policies)
                    await socket.send(wire.encode(respond_as_agent(question, inventory)))
                case wire.Values():
                    delivered = "value"
                case wire.Snapshot(services=assigned):
                    if assigned and delivered == "nothing":
                        delivered = "placeholder"
                    elif assigned and assigned[0].signing:
                        delivered = "with policy"
                    request = wire.ServiceSigningRequest(service_id, make_csr(new_key()))
                    await socket.send(wire.encode(request))
                case wire.ServiceCertificate():
                    return delivered, "issued"
                case wire.ServiceCertificateRefused(code=code):
                    return delivered, code
                case wire.Refusal(code=code):
                    return code, code

    async def issue(self):
        keys = [(key.suite, key.public_key) for key in self.keys]
        body = agents.IssueRequest(service="web", secret="db", envelope_keys=keys)
        request = agents.issue_secret(body=body)
        try:
            response = await asyncio.to_thread(
                https_client.request, [self.address], request.method, request.target,
                body=request.encode_body().reveal(), headers=request.headers, context=self.tls,
                trust_domain=TRUST_DOMAIN, timeout_s=TIMEOUT_S,
            )  # fmt: skip
            checked(response)
        except ClusterError as error:
            return error.code
        return "value"


class Conditions:
    """Puts a cluster into states that affect which secrets a node may receive, such as the node
    being evicted. There is one method for each state in `TABLE`.

    The simulated cluster cannot restore a backup, so states that follow a restore are written
    directly to the store.
    """

    def __init__(self, cluster, node):
        self.cluster, self.send, self.node = cluster, cluster.send, node
        self.store = cluster.managers["m1"].serving().store

    async def unrestricted(self):
        pass

    async def checking(self):
        self.node.checks_images = True

    async def evicted(self):
        await self.send(remove_node("n1"))

    async def reserved(self):
        change = restrictions.RestrictionChange(add=["team=red"], confirmed=True)
        await self.send(restrictions.update_reservation("n1", body=change))

    async def confined(self):
        change = restrictions.RestrictionChange(add=["node.name!=n1"], confirmed=True)
        await self.send(restrictions.update_confinement("db", body=change))

    async def signed(self):
        await self.send(teams.create_team(body=teams.TeamDraft(name="release")))
        change = signing.SigningPolicyUpdate(add=["release"])
        await self.send(signing.update_signing_policy("secret", "db", body=change))

    async def lost(self):
        """Simulate a restore that lost a policy requiring signed images: the node still reports the
        policy, but the store has no record of it.
        """
        await self._rewrite(self.store.view.cluster[CLUSTER_ID], created_at=0.0)
        self.node.policies = (wire.HeldPolicy("web", ("release",), "earlier"),)

    async def waiting(self):
        await self._rewrite(self.store.view.nodes[self.node.id], serials=(), public_keys=())
        await self._rewrite(self.store.view.node_statuses[self.node.id], state=NodeState.UNKNOWN)

    async def damaged(self):
        secret = self.store.view.secret_by_name("db").record
        for version in secret.versions:
            self._damage(Kind.SECRET_VALUE, value_id(secret.id, version.number))

    async def damaged_policy(self):
        self._damage(Kind.SIGNING_POLICY, name_id(Kind.SECRET, "db"))

    async def _rewrite(self, stored, **fields):
        await self.store.commit(Write((Replace(stored, replace(stored.record, **fields)),)))

    def _damage(self, kind, record_id):
        key = self.store.keyring.engine_key(kind.value, record_id)
        self.cluster.store.commit([Put(key, b"damaged")])


@contextlib.contextmanager
def stall_placement(store):
    """Prevent the cluster from assigning services to nodes during the `with` block. To do so,
    record a nonexistent manager as the one that runs the background jobs.
    """
    key = DUTY.encode()
    store.duties[key] = Entry(key, b"stalled", 0, 0)
    yield
    del store.duties[key]
    store.commit()


async def create_service(cluster, name, form, *constraints):
    draft = ServiceDraft(
        name=name, references=FORMS[form], certificate=True, constraints=constraints
    )
    return (await cluster.send(services.create_service(body=draft)))["id"]


async def list_tasks_on_node(cluster, service):
    """Return two lists: the current and the ended tasks of `service` on the node `n1`."""
    listed = await cluster.send(services.list_tasks(service))
    return [
        [task for task in listed[which] if task["node"] == "n1"] for which in ("tasks", "ended")
    ]


async def create_sources(cluster, form):
    await cluster.send(secrets.create_secret(name="db", body=SecretBytes(b"one")))
    if form in {"pinned", "previous"}:
        await cluster.send(secrets.rotate_secret("db", body=SecretBytes(b"two"), overlap_s=3600))
    if form == "template":
        text = SecretBytes(b'redis://:{{ secret "pw" }}@db')
        await cluster.send(configs.create_config(name="url", body=text, template_driver="golang"))


def observe_delivery(case, seed, form="plain"):
    async def story(cluster):
        await create_sources(cluster, form)
        service_id = await create_service(cluster, "web", form)
        await asyncio.sleep(2)
        await cluster.add_node("n2")  # the task could move there
        await cluster.stop_agent("n1")
        node = ScriptedNode(cluster)
        async with contextlib.AsyncExitStack() as stack:
            with stall_placement(cluster.store):
                await create_service(cluster, "new", form, "node.name==n1")
                for condition in case.split():
                    await getattr(Conditions(cluster, node), condition)()
                await asyncio.sleep(1)
                socket = await stack.enter_async_context(node.connect())
                try:
                    async with asyncio.timeout(30):
                        session, certificate = await node.use_session(socket, service_id)
                except TimeoutError:
                    session = certificate = "no response"
                issue = await node.issue()
                tasks, _ = await list_tasks_on_node(cluster, "web")
            # The grace period begins again when the manager takes the duties back.
            await asyncio.sleep(2 * DOWN_AFTER_S + 10 if case == "waiting" else 10)
            _, ended = await list_tasks_on_node(cluster, "web")
            old_task = ended[0]["reason"].partition(";")[0] if ended else "stays"
            new_task = any(await list_tasks_on_node(cluster, "new"))
        error = "".join(task["error"] for task in tasks)
        return Row(session, issue, certificate, error, old_task, new_task)

    return simulate(story, seed, managers=1, agents=1)


@pytest.mark.parametrize("case", TABLE)
@pytest.mark.parametrize("form", FORMS)
def test_rules_that_withhold_secrets_from_a_node_are_enforced_on_every_delivery_path(
    case, form, seed
):
    assert observe_delivery(case, seed, form) == TABLE[case]


@pytest.mark.parametrize("rule", delivery.RULES, ids=lambda rule: type(rule).__name__)
def test_every_secret_delivery_rule_is_covered_by_a_test_case(rule, seed, monkeypatch):
    """Disabling a rule must change the outcome of its test case."""
    monkeypatch.setattr(delivery, "RULES", [other for other in delivery.RULES if other is not rule])
    case, cells = CELLS_OF_RULES[type(rule).__name__]
    changed = observe_delivery(case, seed)._asdict().items() - TABLE[case]._asdict().items()
    assert dict(changed).keys() == cells
