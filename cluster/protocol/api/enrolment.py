"""The API with which nodes, operators and managers get their first certificate (port 7444).

Certificates, signing requests and signatures are DER in base64.
"""

from typing import Annotated, Final, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation

FORMAT_HEADER: Final = "x-strongroom-format"
"""The HTTP header with the newest store format that a joining manager can read.

Store formats are numbered. A missing header means format 1.
"""
ETCD_HEADER: Final = "x-strongroom-etcd"
"""The HTTP header with a joining manager's etcd version."""


class NodeJoinRequest(Body):
    """A node's request to join."""

    token: str
    csr: bytes
    name: str


class ReturnRequest(Body):
    """A request for a new certificate, from a node that returns after a long absence.

    `certificate` is the node's expired certificate. `signature` is a signature of `csr`, made with
    that certificate's private key.
    """

    csr: bytes
    certificate: bytes
    signature: bytes


class TrustRequest(Body):
    """An existing node's request to replace its key, authorised by a trust token.

    `csr` is the certificate signing request for the new key. `node_id` also accepts the node's
    name.
    """

    token: str
    csr: bytes
    node_id: str


class EnrolRequest(Body):
    """An operator's request for their first certificate."""

    token: str
    csr: bytes


class ManagerJoinRequest(Body):
    """A new manager's request to join the cluster.

    The cluster's keys in the response are encrypted with the public key `hpke_key`.
    """

    token: str
    csr: bytes
    hpke_key: bytes
    unlock_verifier: bytes
    name: str
    api_address: str
    join_address: str
    peer_address: str


class Bundle(TypedDict):
    """The cluster's CA certificates. In each list, the current certificate comes first."""

    format: int
    roots: list[str]
    control: list[str]
    workload: list[str]


class Enrolment(TypedDict):
    """A newly issued certificate, the CA certificates to trust, and the managers' addresses."""

    trust_domain: str
    certificate_chain: list[str]
    bundle: Bundle
    managers: list[str]
    join_addresses: list[str]


class NodeEnrolment(Enrolment):
    """A node's new certificate."""

    node_id: str


class TrustEnrolment(NodeEnrolment):
    """The certificate that a node receives in exchange for a trust token.

    `incarnation` identifies the current instance of the store, as [counter, id]. It changes
    whenever the store is restored, migrated or recovered.
    """

    incarnation: list[int | str]


class OperatorEnrolment(Enrolment):
    """An operator's new certificate."""

    name: str
    role: str
    expires_at: str


class ManagerEnrolment(Enrolment):
    """The response to a manager's join request, including the manager's new certificate.

    `sealed` contains the cluster's keys, encrypted for the joining manager. `peers` lists the etcd
    peers.
    """

    manager_id: str
    sealed: str
    peers: list[str]


class AdmittedNode(Written):
    """A node that was admitted after a restore.

    `address` shows where its agent connected from.
    """

    id: str
    name: str
    address: str


@operation("GET", "/v1/ca", listener="join")
def read_trust_bundle() -> Bundle:
    """Return the cluster's CA certificates.

    A joining node or manager verifies them against the root CA digest in its join token.
    """


@operation("POST", "/v1/join", listener="join")
def join_node(*, body: NodeJoinRequest) -> NodeEnrolment:
    """Join a node to the cluster with a join token."""


@operation("POST", "/v1/return", listener="join")
def renew_expired_node(*, body: ReturnRequest) -> NodeEnrolment:
    """Renew a node's expired certificate."""


@operation("POST", "/v1/trust", listener="join")
def spend_trust_token(*, body: TrustRequest) -> TrustEnrolment:
    """Replace a node's key, using a trust token.

    The node gets a certificate for its new key, and its other certificates are revoked.
    """


@operation("POST", "/v1/enrol", listener="join")
def enrol_operator(*, body: EnrolRequest) -> OperatorEnrolment:
    """Give an operator their first certificate."""


@operation("POST", "/v1/join-manager", listener="join")
def join_manager(*, body: ManagerJoinRequest) -> ManagerEnrolment:
    """Join a manager to the cluster with a join token.

    A repeated request gets the same response until the join is complete or expires.
    """


@operation("POST", "/v1/nodes/{name}/admit")
def admit_node(name: str, *, wait: Annotated[float, Bounds(ge=0, le=20.0)] = 0.0) -> AdmittedNode:
    """Admit a node after a restore.

    A restored cluster refuses a node's certificate until this operation approves it. The node's
    agent must be trying to connect, so that the manager sees the certificate. `wait` says how many
    seconds to wait for the agent.
    """
