"""The records of the cluster's members (nodes and operators) and of their rights.

A certificate proves only an identity. The following records say whether that identity is still a
member, and which rights it has. `control.callers` reads them for each request:

    NodeRecord       a machine that gets secrets; NodeStatusRecord has what its agent reports
    OperatorRecord   a person or program that gives commands
    JoinTokenRecord  an invitation to become a node, operator or manager
    TeamRecord       gives operators a level of access to the objects with a label
    ProjectRecord    limits how many objects may have a label
    NameRecord       keeps a name unique

A backup may contain members that were removed after the backup was made. So after a restore,
members have no access (they *wait*) until an operator admits them.
"""

from enum import IntEnum, StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.cluster import PendingJoin
from strongroom.cluster.store.records.kinds import Kind, Record


class Availability(StrEnum):
    """Whether a node may get tasks."""

    ACTIVE = "active"
    DRAIN = "drain"


class NodeRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A node; id is its NodeId."""

    kind = Kind.NODE
    name: str
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    availability: Availability = Availability.ACTIVE
    availability_by: str = ""
    """The operator who last set `availability`. Messages about moved tasks show this name."""
    revoked_at: float | None = None
    """When `node rm` removed the node; None if the node is still a member.

    A removed node can neither connect nor renew its certificate, and cannot be reinstated.
    """
    created_at: float
    serials: tuple[str, ...] = ()
    """The hex serial numbers of the node's accepted certificates, newest first.

    Only the certificates for its last two keys are accepted. After a restore, the tuple is empty
    until the node is admitted.
    """
    public_keys: tuple[str, ...] = ()
    """A digest of the public key (SPKI) of each certificate in `serials`, in the same order."""
    not_after: float = 0.0
    join: PendingJoin | None = None
    renewed_in: str = ""
    """The step that a CA rotation was in when the node last got a certificate.

    It is empty if no rotation was running.
    """
    created_by: str = ""
    """The operator who created the node's join token."""
    reserved_for: tuple[str, ...] = ()
    """If set, the node takes only services with one of these labels (`KEY=VALUE`)."""
    is_evicted: bool = False
    """Whether the node was removed by `node evict`. Not recorded before store format 9."""

    @property
    def waits(self) -> bool:
        """Whether the node waits for admission after a restore."""
        return self.revoked_at is None and not self.serials


class NodeState(StrEnum):
    """The state of a node's agent, as known to the managers."""

    UNKNOWN = "unknown"
    READY = "ready"
    DOWN = "down"


UNRESPONSIVE: Final = "unresponsive"
"""How lists show a node whose agent has a session, but does not acknowledge its deliveries."""

MAX_LOST_VERSIONS: Final = 100
"""The maximum number of lost versions that are stored in one node's status record."""


class LostVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """A secret version that a node has, but that is missing from the restored backup."""

    secret_id: str
    version: int
    name: str
    """The secret's name as the node reported it; empty if the agent has release 0.1.0."""
    services: tuple[str, ...] = ()
    """The names of some of the node's services that have the lost version."""
    config: bool = False
    is_dropped: bool = False
    """Whether the node has since removed the version.

    The version stays listed, because a third party may still accept it as a password.
    """


class BlockedStart(msgspec.Struct, frozen=True):
    """A node's report that a container cannot start because its secrets volume was refused."""

    container: str
    """The container's name; empty if the agent cannot query the container engine."""
    volume: str
    """The name of the volume that the agent refused to mount.

    Empty if the report is instead about a running program that has no secret files. `container`
    then identifies that program.
    """
    service: str
    """The service name from the volume's options. There might be no such service."""
    reason: str


class EngineState(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node reports of its container engine."""

    held: tuple[BlockedStart, ...] = ()
    cannot_start: str = ""
    """Why the agent is unable to start containers that were waiting for their secret files.

    Empty if the agent reported no such problem.
    """


class NodeStatusRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The connection state and latest reports of a node's agent. The id is the `NodeId`."""

    kind = Kind.NODE_STATUS
    state: NodeState
    manager_id: ManagerId
    """The manager to which the node's agent is connected, or was last connected."""
    session_id: str
    since: float
    address: str = ""
    agent_version: str = ""
    mounts: str = ""
    """Who mounts the node's tmpfs: the agent ("kernel") or the container engine ("given")."""
    strength: str = ""
    """How well the node's mounts protect secrets, by the agent's own test: "secure" or "weak"."""
    boot_id: str = ""
    agent: str = ""
    """A digest that identifies the running agent process."""
    serial: str = ""
    """The serial number of the agent's certificate in this session."""
    rival: str = ""
    """Set if a second agent has connected as this node, for example from a cloned machine.

    The value identifies that agent's session, as `<manager id>/<session id>`.
    """
    rival_address: str = ""
    lost: tuple[LostVersion, ...] = ()
    unacknowledged_since: float | None = None
    """Since when the manager has been waiting for the agent to acknowledge an update.

    None unless the acknowledgement is overdue.
    """
    engine: EngineState | None = None
    """What the agent last reported of its container engine in this session."""
    checks_images: bool | None = None
    """Whether the agent enforces image signing policies; None if that is not recorded yet."""
    is_agent_too_old: bool = False
    """Whether the managers have refused the agent of `agent_version` since the last session."""
    lost_at: float | None = None
    """When the node was last marked as down."""
    losses: int = 0
    """How often in a row it was marked as down; see `control.node_outages`."""

    @property
    def shown_state(self) -> str:
        """`state`, or `UNRESPONSIVE`. Placement and deliveries go by `state` alone."""
        is_hung = self.state is NodeState.READY and self.unacknowledged_since is not None
        return UNRESPONSIVE if is_hung else self.state.value


class OperatorRole(StrEnum):
    """The roles of operators."""

    ADMIN = "admin"
    DEPLOYER = "deployer"
    AUDITOR = "auditor"
    BACKUP = "backup"
    """The role of an operator who takes backups."""
    MEMBER = "member"
    """An operator who has only the rights that their teams grant."""


class Person(msgspec.Struct, frozen=True):
    """Identifies a person who signs on through an identity provider.

    `issuer` identifies the provider, and `subject` is the provider's id for the person. Unlike a
    user name, that id is never given to anyone else.
    """

    issuer: str
    subject: str


class NameClaim(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The claim in an ID token, such as the email address, from which an operator's name comes.

    The cluster normally recognises a person by their subject (the `sub` claim). If the subject
    changes, the name claim helps to recognise the person again.
    """

    value: str
    """The claim's value, exactly as the provider sent it."""
    verified: bool = False
    """Whether the claim is an email address that the identity provider has verified."""
    client_id: str = ""
    """The OAuth client id that the cluster was using when the person signed on.

    Some identity providers give a person a different user id (`sub`) for each client.
    """
    account: str = ""
    """The identity provider's id for the person across all OAuth clients.

    Some providers give each client a different subject (`sub`) for the same person. This id stays
    the same when the cluster's client id changes.
    """
    entry: str = ""
    """For LDAP: the normalised DN at which the person was last found."""
    why_ended: str = ""
    """Why the periodic check of LDAP accounts ended this person's access."""


class TakenIdToken(msgspec.Struct, frozen=True):
    """An ID token that was used to sign on, remembered so that it cannot be replayed."""

    digest: str
    """The SHA-256 of the token's signed part, in hex."""
    until: float
    """When the token becomes too old to be accepted, so that this entry can be dropped."""


NOT_ADMITTED = 0.0
"""A special value of `removed_at`: the operator is waiting to be admitted after a restore."""


class OperatorRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """An operator's role and credentials. The id is the operator's name."""

    kind = Kind.OPERATOR
    role: OperatorRole
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    """The labels that limit a deployer: it may access only objects that have all of them."""
    created_at: float
    serials: tuple[str, ...] = ()
    not_after: float = 0.0
    enrolment: PendingJoin | None = None
    removed_at: float | None = None
    renewed_in: str = ""
    """The step that a CA rotation was in when the operator last got a certificate.

    It is empty if no rotation was running.
    """
    groups: tuple[str, ...] = ()
    """The operator's groups, as last reported by the identity provider."""
    person: Person | None = None
    """The operator's identity at the identity provider; None if they do not use sign-on.

    An operator who uses sign-on cannot renew a certificate, and must sign on again instead.
    """
    taken: tuple[TakenIdToken, ...] = ()
    """The unexpired ID tokens that the operator has already exchanged for a certificate."""
    created_by: str = ""
    """The name of the operator who created this account.

    Sign-on creates accounts automatically. They are attributed to whoever configured sign-on.
    """
    claim: NameClaim | None = None
    """The ID token claim that gave the operator's name at the last sign-on."""
    tenure: int = 0
    """How often this name's tokens were ended, as by a removal (`identity.token_creators`)."""

    @property
    def waits(self) -> bool:
        """Whether the operator has to be added or admitted again after a restore."""
        return self.removed_at == NOT_ADMITTED


class DepartureRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Remembers a removed operator who left something that gives access, such as a node.

    The id is the operator's name. This is separate from the `OperatorRecord`, which is overwritten
    if the name is reused.
    """

    kind = Kind.DEPARTURE
    removed_at: float
    accepted: tuple[str, ...]
    """The ids of the operator's leftovers, such as nodes, that an admin decided to keep.

    See `control.rules.rights.leftovers`.
    """
    name_reused_at: float | None = None
    """When a new operator took the removed operator's name.

    Anything created under that name since then is not a leftover.

    The field is usually None, and the new operator's `created_at` is used instead. The time is
    saved here before `created_at` is overwritten, as can happen after a restore.
    """


class TokenRole(StrEnum):
    """The kinds of members that a join token admits."""

    WORKER = "worker"
    MANAGER = "manager"
    OPERATOR = "operator"


class JoinTokenRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A join token, stored as a digest; id is its TokenId."""

    kind = Kind.JOIN_TOKEN
    role: TokenRole
    digest: bytes
    expires_at: float
    uses_left: int
    name: str = ""
    """The only name under which the token's user may join; empty to allow any name.

    A token for an operator always has a name.
    """
    networks: tuple[str, ...] = ()
    """The networks (CIDR) from which the token may be used; empty to allow any network."""
    drained: bool = False
    """Whether nodes that join with this token get no tasks until an operator activates them."""
    reserved_for: tuple[str, ...] = ()
    """The labels for which nodes that join with this token are reserved."""
    created_at: float
    created_by: str
    creator: tuple[float, int] | None = None
    """The `created_at` and `tenure` that the creating operator had; None before format 9.

    It is also None for a token from the admin socket, which no removal ends.
    """

    @property
    def ttl_s(self) -> float:
        """The lifetime with which the token was created."""
        return round(self.expires_at - self.created_at, 3)


class ReservedName(msgspec.Struct, frozen=True):
    """Reserves a removed service's name for the operators who had access to the service."""

    labels: dict[str, str]
    """The removed service's labels. Operators with rights for these labels may reuse the name."""
    since: float
    uid: int = 0
    """The removed service's uid, which may still own files on the nodes; 0 if unknown."""
    gid: int = 0


class NameRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Marks a name as taken. The id comes from `name_id()`.

    The record is created together with the named object, so two managers cannot both assign the
    name.
    """

    kind = Kind.NAME
    owner: str
    """The id of the object that has this name, or that last had it.

    Never log this field. In store format 2, names of the kind `cluster` use it for other data,
    which can include secret keys (see `control.rules.conversions.parked_rights`).
    """
    taken_by: str = ""
    """The operator who took this service name. Each operator may take only a limited number.

    If empty, as for names from older releases, the name counts towards nobody's limit.
    """
    kept: ReservedName | None = None
    """The reservation of the name after its service was removed; None while the service exists."""
    former_labels: tuple[str, ...] = ()
    """Labels (`KEY=VALUE`) that were removed from the object by someone with a grant for them.

    Suppose a team has grants for `env=prod` and `env=test`. A member relabels a secret from `prod`
    to `test`. Removing the `prod` grant then leaves the team with access to that secret. This list
    lets the cluster warn of that.
    """

    @property
    def name(self) -> str:
        """The name that this record marks as taken, in lower case."""
        return self.id.partition("/")[2]

    def __repr__(self) -> str:
        # `owner` is a plain string also where it contains keys.
        return f"NameRecord(id={self.id!r})"


def name_id(kind: Kind, name: str) -> str:
    """Return the id of the `NameRecord` for `name`, ignoring case."""
    return f"{kind.value}/{name.lower()}"


class Level(IntEnum):
    """A team's level of access to the objects with a label. Higher levels include lower levels."""

    NONE = 0
    """No access: the team cannot even see the objects. This is the default, and is never stored."""
    VIEW = 1
    USE = 2
    """The team's services may refer to the secrets and configs with the label."""
    CONTROL = 3
    """The team may manage the objects with the label, as a deployer may."""

    def __str__(self) -> str:
        return self.name.lower()


class TeamRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A team; id is its name."""

    kind = Kind.TEAM
    members: dict[str, Level]
    """The team's members by name, each with the highest access level they can get from the team."""
    groups: dict[str, Level]
    """The identity provider's groups whose members belong to the team.

    Each group maps to the highest access level that its members can get from the team.
    """
    grants: dict[str, Level]
    """Maps a label (`KEY=VALUE`) to the team's level of access to the objects with that label."""
    created_at: float
    waiting_members: dict[str, Level] = msgspec.field(default_factory=dict)
    """The members whose rights a restore has suspended, until an admin admits them."""
    waiting_groups: dict[str, Level] = msgspec.field(default_factory=dict)


class ProjectRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Quotas for all objects with one label. The id is the project's name.

    Every write that uses up quota also rewrites this record. Concurrent writes therefore conflict,
    and cannot together exceed a limit.
    """

    kind = Kind.PROJECT
    label: str
    """The label of the project's objects, as `KEY=VALUE`. No two projects have the same label."""
    max_secrets: int | None = None
    """The maximum combined number of secrets and configs in the project; None for no limit."""
    max_bytes: int | None = None
    """The limit for the total size of all stored versions of the project's secrets and configs."""
    max_services: int | None = None
    created_at: float
    closed: bool = False
    """Not used. Records of format 8 and earlier can have it."""
