"""How nodes, operators and managers get their first certificate, on the join listener.

Certificates, signing requests and signatures are DER in base64.
"""

from typing import Annotated, Final, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation

FORMAT_HEADER: Final = "x-strongroom-format"
"""The header with the newest store format that a joining manager can read.

Without the header, the first format is assumed.
"""
ETCD_HEADER: Final = "x-strongroom-etcd"
"""The version of a joining manager's etcd; earlier releases do not send it."""


class NodeJoinRequest(Body):
    """A node's request to join."""

    token: str
    csr: bytes
    name: str


class ReturnRequest(Body):
    """A request of a node whose certificate expired, signed with its old key."""

    csr: bytes
    certificate: bytes
    signature: bytes


class TrustRequest(Body):
    """A node's request for a certificate for a new key. `node_id` may be the node's name."""

    token: str
    csr: bytes
    node_id: str


class EnrolRequest(Body):
    """An operator's request for their first certificate."""

    token: str
    csr: bytes


class ManagerJoinRequest(Body):
    """The request of a joining manager; secrets in the response are sealed to `hpke_key`."""

    token: str
    csr: bytes
    hpke_key: bytes
    unlock_verifier: bytes
    name: str
    api_address: str
    join_address: str
    peer_address: str


class Bundle(TypedDict):
    """The certificates of the cluster's authorities; the current one is first in each list."""

    format: int
    roots: list[str]
    control: list[str]
    workload: list[str]


class Enrolment(TypedDict):
    """A member's new certificate, what it trusts, and the addresses of the managers."""

    trust_domain: str
    certificate_chain: list[str]
    bundle: Bundle
    managers: list[str]
    join_addresses: list[str]


class NodeEnrolment(Enrolment):
    """A node's new certificate."""

    node_id: str


class TrustEnrolment(NodeEnrolment):
    """The certificate for a trust token; `incarnation` is the store's counter and id."""

    incarnation: list[int | str]


class OperatorEnrolment(Enrolment):
    """An operator's new certificate."""

    name: str
    role: str
    expires_at: str


class ManagerEnrolment(Enrolment):
    """A joining manager's certificate, the cluster's keys sealed to it, and the engine's peers."""

    manager_id: str
    sealed: str
    peers: list[str]


class AdmittedNode(Written):
    """A node that was admitted after a restore, and the address from which its agent called."""

    id: str
    name: str
    address: str


@operation("GET", "/v1/ca", listener="join")
def read_trust_bundle() -> Bundle:
    """Return the trust bundle; a joining node or manager checks it by the digest in its token."""


@operation("POST", "/v1/join", listener="join")
def join_node(*, body: NodeJoinRequest) -> NodeEnrolment:
    """Admit a node by its token."""


@operation("POST", "/v1/return", listener="join")
def renew_expired_node(*, body: ReturnRequest) -> NodeEnrolment:
    """Give a node whose certificate expired a new one."""


@operation("POST", "/v1/trust", listener="join")
def spend_trust_token(*, body: TrustRequest) -> TrustEnrolment:
    """Certify a node's new key by its trust token, and revoke its other certificates."""


@operation("POST", "/v1/enrol", listener="join")
def enrol_operator(*, body: EnrolRequest) -> OperatorEnrolment:
    """Give an operator their first certificate."""


@operation("POST", "/v1/join-manager", listener="join")
def join_manager(*, body: ManagerJoinRequest) -> ManagerEnrolment:
    """Admit a manager by its token; a repeated request gets the same response until the join is
    complete or expires."""


@operation("POST", "/v1/nodes/{name}/admit")
def admit_node(name: str, *, wait: Annotated[float, Bounds(ge=0, le=20.0)] = 0.0) -> AdmittedNode:
    """After a restore, admit a node of the backup with the certificate that it presents. With
    `wait`, its agent has that many seconds to call."""
