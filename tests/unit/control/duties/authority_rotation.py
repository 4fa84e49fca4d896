"""A test cluster for rotating the control CA, which signs the certificates of managers, nodes and
operators.
"""

import base64
import ssl
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any, NamedTuple

from strongroom.cluster.control.duties.authorities import AuthorityDuty
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.control.rules.identity.authorities import (
    CONTROL,
    find_rotation,
    members_to_renew,
)
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.tls import client_context, server_context, try_handshake
from strongroom.cluster.protocol.api.operators import SigningRequest
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId, NodeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, MANAGER, TRUST_DOMAIN, ControlLab

STEP_PAUSE_S = 60.0


class Credentials(NamedTuple):
    """A cluster member's certificate chain, private key and trusted CA certificates."""

    chain: tuple[bytes, ...]
    key: bytes
    control: tuple[bytes, ...]


def encode_pem(chain: Iterable[bytes]) -> bytes:
    return "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()


class Rotation:
    """Drives a rotation of the control-plane CA in a cluster with one manager, one node and one
    operator.
    """

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.authorities = Authorities(lab.requests, lab.entropy)
        self.manager_id = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
        self.own = Principal(self.manager_id, str(self.manager_id), Role.MANAGER)
        self.duty = AuthorityDuty(lab.holder())
        self.node = NodeId("")
        self.held: dict[str, Credentials] = {}

    async def initialise(self) -> None:
        """Join one node to the test cluster, and issue certificates to that node, one manager and
        one operator.
        """
        self.node = await self.lab.join("n1")
        for renew in (self.renew_manager, self.renew_node, self.renew_operator):
            await renew()

    async def renew_manager(self) -> None:
        key = new_key()
        issued = await self.lab.managers.renew(self.own, ManagerId(MANAGER), make_csr(key))
        control = trust_bundle(self.lab.view).control
        self.held["manager"] = Credentials(issued.chain, key_to_pem(key), control)

    async def renew_node(self, *, arrives: bool = True) -> None:
        key = new_key()
        received = await self.lab.enrolment.renew_node(self.node, make_csr(key))
        if arrives:
            self.held["node"] = Credentials(received.chain, key_to_pem(key), received.control)
            await self.open_session()

    async def open_session(self) -> None:
        """Simulate the test's node connecting to a manager with its newest certificate."""
        stored = self.lab.view.nodes.get(self.node)
        assert stored is not None
        await self.lab.set_node_state(self.node, NodeState.READY, serial=stored.record.serials[0])

    async def renew_operator(self) -> None:
        key = new_key()
        reply: Mapping[str, Any] = await self.lab.operators.renew(
            ADMIN, SigningRequest(csr=make_csr(key))
        )
        chain, control = (
            tuple(map(base64.b64decode, ders))
            for ders in (reply["certificate_chain"], reply["bundle"]["control"])
        )
        self.held["operator"] = Credentials(chain, key_to_pem(key), control)

    def shake_hands(self, client: Credentials, server: Credentials | None = None) -> SpiffeId:
        """Run an in-memory TLS handshake between the credentials `client` and `server`, and return
        the server's identity. `server` defaults to the manager's current credentials.
        """
        server = server or self.held["manager"]
        listening = server_context(encode_pem(server.chain), server.key, server.control)
        calling = client_context(client.control, encode_pem(client.chain), client.key)
        return try_handshake(listening, calling, TRUST_DOMAIN)

    def assert_clients_connect(self) -> None:
        """Assert that the node and the operator complete a TLS handshake with the manager."""
        self.shake_hands(self.held["node"])
        self.shake_hands(self.held["operator"])

    def forge_credentials(self, kind: Kind) -> Credentials:
        """Return forged credentials for a manager, node or operator, depending on `kind`. They are
        signed with the current CA's private key, as if an attacker had stolen it.
        """
        (old, *_) = authorities.list_for_role(self.lab.view, CONTROL)
        authority = Authority.from_der(old.record.certificate, old.record.private_key)
        key = new_key()
        leaf = issue_leaf(
            authority, key.public_key(), SpiffeId(TRUST_DOMAIN, kind, "thief"),
            timedelta(days=365), self.lab.clock, self.lab.entropy,
        )  # fmt: skip
        chain = Authority(leaf, key).to_der()[0], old.record.certificate
        return Credentials(chain, key_to_pem(key), trust_bundle(self.lab.view).control)

    def step(self) -> str:
        found = find_rotation(self.lab.view, CONTROL)
        return "" if found is None else found.record.step.value

    def list_awaited_kinds(self) -> Iterable[str]:
        """Return the kind ("manager", "node" or "operator") of each cluster member that must renew
        its certificate before the CA rotation can continue.
        """
        alive = {MANAGER}
        found = members_to_renew(self.lab.view, self.lab.clock.now_s(), alive)
        return [member.kind.value for member in found]

    async def finish(self) -> None:
        """Run the remaining steps of the CA rotation, renewing every cluster member's certificate
        in each step. After each renewal, assert that the node and the operator can still connect to
        the manager.
        """
        while self.step():
            for renew in (self.renew_manager, self.renew_operator, self.renew_node):
                await renew()
                self.assert_clients_connect()
            assert self.list_awaited_kinds() == []
            await self.duty.round()
            self.lab.clock.advance(STEP_PAUSE_S)
            assert await self.duty.round() == 0.0
            self.assert_clients_connect()
