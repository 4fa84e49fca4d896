"""Helpers that create and use trust tokens, which give an existing node a new key."""

from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.enrolment import TrustRequest
from strongroom.cluster.protocol.api.tokens import TrustTokenDraft
from tests.unit.control.lab import ControlLab


def build_node_trust(lab: ControlLab) -> NodeTrust:
    return NodeTrust(lab.requests, lab.entropy, lab.issuer)


async def create_trust_token(lab: ControlLab, name: str, *networks: str) -> JoinToken:
    response = await build_node_trust(lab).create_token(
        lab.context(), name, TrustTokenDraft(ttl_s=3600.0, networks=networks)
    )
    return JoinToken.parse(str(response.body["token"]))


async def spend_trust_token(lab: ControlLab, token: JoinToken, node_id: str, key=None):
    return await build_node_trust(lab).spend_token(
        "192.0.2.1",
        TrustRequest(token=token.format(), csr=make_csr(key or new_key()), node_id=node_id),
    )


def get_node_serials(lab: ControlLab, node_id: str) -> tuple[str, ...]:
    return lab.view.nodes.get(node_id).record.serials
