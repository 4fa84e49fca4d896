"""Records about those who may talk to the cluster, and about what they may do.

A certificate proves only an id. Whether its owner is still a member, and with which rights, is in
these records, which `control.callers` reads at each request:

    NodeRecord       a machine that gets secrets; NodeStatusRecord has what its agent reports
    OperatorRecord   a person or program that gives commands
    JoinTokenRecord  an invitation to become a node, operator or manager
    TeamRecord       gives operators a level of access to the objects with a label
    ProjectRecord    limits how many objects may have a label
    NameRecord       keeps a name unique

A restored backup may contain members that were removed after it was made. So after a restore they
*wait*, without access, until an operator admits them.
"""

from enum import IntEnum, StrEnum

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
    """The operator who last set `availability`; named in the reason when tasks move."""
    revoked_at: float | None = None
    """Set by `node rm`; afterwards the node gets no session or renewal, and cannot return."""
    created_at: float
    serials: tuple[str, ...] = ()
    """Serial numbers, in hex, of the certificates of the last two keys, newest first; only these
    are accepted. Empty after a restore, until the node is admitted."""
    public_keys: tuple[str, ...] = ()
    """SPKI digests of the certificates in `serials`."""
    not_after: float = 0.0
    join: PendingJoin | None = None
    renewed_in: str = ""
    """The step of a CA rotation during which the node's newest certificate was issued."""
    created_by: str = ""
    """The operator who created the node's join token. Format 3."""
    reserved_for: tuple[str, ...] = ()
    """If set, the node takes only services with one of these labels (`KEY=VALUE`). Format 3."""

    @property
    def waits(self) -> bool:
        """Whether the node waits for admission after a restore."""
        return self.revoked_at is None and not self.serials


class NodeState(StrEnum):
    """The state of a node's agent, as known to the managers."""

    UNKNOWN = "unknown"
    READY = "ready"
    DOWN = "down"


class LostVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """A version that a node has, by its own report, and that a restored store never issued."""

    secret_id: str
    version: int
    name: str
    """The secret's name, by the node's report; empty from an agent of 0.1.0."""
    services: tuple[str, ...] = ()
    """The names of some services that have the version. Format 3, like the next two fields."""
    config: bool = False
    is_dropped: bool = False
    """Whether the node has removed the version. A third party may still accept its value."""


class BlockedStart(msgspec.Struct, frozen=True):
    """A container that, as its node reports, cannot start because its volume was refused."""

    container: str
    """The container's name; empty if the agent cannot query the container engine."""
    volume: str
    """The refused volume. If empty, `container` describes a program that runs without its files."""
    service: str
    """The service that the volume's options name, which may not exist."""
    reason: str


class EngineState(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node reports of its container engine."""

    held: tuple[BlockedStart, ...] = ()
    cannot_start: str = ""
    """Why the agent cannot start blocked containers."""


class NodeStatusRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The session of a node's agent; id is its NodeId."""

    kind = Kind.NODE_STATUS
    state: NodeState
    manager_id: ManagerId
    """The manager with the current or last session."""
    session_id: str
    since: float
    address: str = ""
    agent_version: str = ""
    mounts: str = ""
    """Who mounts the node's tmpfs: the agent ("kernel") or the container engine ("given")."""
    strength: str = ""
    """"secure" or "weak": the protection of its mounts, as tested by the agent."""
    boot_id: str = ""
    agent: str = ""
    """A digest that differs for each agent process; empty before `strongroom upgrade finish`."""
    serial: str = ""
    """The serial of the session's certificate; empty before `strongroom upgrade finish`."""
    rival: str = ""
    """`<manager id>/<session id>` of another running agent with the same identity, as after cloning
    a machine."""
    rival_address: str = ""
    lost: tuple[LostVersion, ...] = ()
    unacknowledged_since: float | None = None
    """Since when an acknowledgement has been missing; set only once it is overdue. Format 3."""
    engine: EngineState | None = None
    """What the agent last reported of its container engine in this session. Format 3."""
    checks_images: bool | None = None
    """Whether the agent enforces signing policies; None: not recorded yet. Format 3."""


class OperatorRole(StrEnum):
    """The roles of operators."""

    ADMIN = "admin"
    DEPLOYER = "deployer"
    AUDITOR = "auditor"
    BACKUP = "backup"
    """The role for taking backups. Like MEMBER, it needs format 2: 0.1.0 cannot read it."""
    MEMBER = "member"
    """An operator who has only the rights that their teams grant."""


class Person(msgspec.Struct, frozen=True):
    """A person's identity at the sign-on provider. Unlike a name, a subject is never reassigned."""

    issuer: str
    subject: str


class NameClaim(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The claim that an operator's name comes from; it identifies them if their subject changes."""

    value: str
    """The claim's value, exactly as the provider sent it."""
    verified: bool = False
    """Whether the value is an email address that the provider has verified."""
    client_id: str = ""
    """The client for which the subject was issued."""
    account: str = ""
    """The provider's id of the person for all clients, where subjects differ by client."""
    entry: str = ""
    """For LDAP: the normalised DN at which the person was last found."""
    why_ended: str = ""
    """For LDAP: why the periodic check ended the person's access."""


class TakenIdToken(msgspec.Struct, frozen=True):
    """An ID token that cannot be used again."""

    digest: str
    """The SHA-256 of the token's signed part, in hex."""
    until: float
    """When the token becomes too old to be accepted, so that this entry can be dropped."""


NOT_ADMITTED = 0.0
"""The `removed_at` of an operator who was not removed, but waits for admission after a restore.
Every release takes such an operator for a removed one."""


class OperatorRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """An operator; id is the name."""

    kind = Kind.OPERATOR
    role: OperatorRole
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    """For a deployer: access is limited to objects with all of these labels."""
    created_at: float
    serials: tuple[str, ...] = ()
    not_after: float = 0.0
    enrolment: PendingJoin | None = None
    removed_at: float | None = None
    renewed_in: str = ""
    """The step of a CA rotation during which the operator's newest certificate was issued."""
    groups: tuple[str, ...] = ()
    """The groups that the sign-on provider named last."""
    person: Person | None = None
    """The operator's identity at the sign-on provider. If set, their certificate is not renewed."""
    taken: tuple[TakenIdToken, ...] = ()
    """The unexpired ID tokens that the operator has already exchanged for a certificate."""
    created_by: str = ""
    """Who added the operator, or configured the provider of their first sign-on. Format 3."""
    claim: NameClaim | None = None
    """The name claim from the operator's last sign-on. Format 3."""

    @property
    def waits(self) -> bool:
        """Whether the operator has to be added or admitted again after a restore."""
        return self.removed_at == NOT_ADMITTED


class DepartureRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Records that a removed operator had created something that still gives access.

    The id is the operator's name. This record outlives the operator's record, which is replaced
    when the name is used again.
    """

    kind = Kind.DEPARTURE
    removed_at: float
    accepted: tuple[str, ...]
    """The ids of the leftovers that an admin chose to retain (`control.rules.rights.leftovers`)."""
    name_reused_at: float | None = None
    """When a new operator with the same name was added. Format 5.

    The new operator's record normally has this time. It is copied here when a restore leads to the
    replacement of that record.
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
    """If set, the only name it admits; always set for an operator."""
    networks: tuple[str, ...] = ()
    """If set, the CIDR networks it may be used from."""
    drained: bool = False
    """Whether admitted nodes get no tasks until an operator activates them."""
    reserved_for: tuple[str, ...] = ()
    """The labels for which nodes that join with this token are reserved. Format 3."""
    created_at: float
    created_by: str


class ReservedName(msgspec.Struct, frozen=True):
    """Reserves the name of a removed service for those who had access to it."""

    labels: dict[str, str]
    """Labels of the removed service; operators with access to them may reuse the name."""
    since: float
    uid: int = 0
    """The removed service's uid, which may still own files on the nodes; 0 if unknown."""
    gid: int = 0


class NameRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A name in use; id is `name_id()`.

    Every object with a name creates this record, so two managers cannot assign the same name twice.
    """

    kind = Kind.NAME
    owner: str
    """Id of the object with this name, or the last one that had it. Names of the kind `cluster`
    have other content here, which may include keys
    (`control.rules.rights.waiting_rights_format2`)."""
    taken_by: str = ""
    """The operator whose limit a service's name counts towards; empty for names from older
    releases."""
    kept: ReservedName | None = None
    """The reservation of the name after its service was removed; None while the service exists."""
    former_labels: tuple[str, ...] = ()
    """Labels, as `KEY=VALUE`, that an operator with a grant for them removed from the object.
    Format 3."""

    @property
    def name(self) -> str:
        """The name, in lower case."""
        return self.id.partition("/")[2]

    def __repr__(self) -> str:
        # `owner` is a plain string also where it contains keys.
        return f"NameRecord(id={self.id!r})"


def name_id(kind: Kind, name: str) -> str:
    """Return the record id of a name, ignoring case."""
    return f"{kind.value}/{name.lower()}"


class Level(IntEnum):
    """What a team may do with the objects that carry a label; each level includes those below."""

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
    """Names of operators, each with the highest level that the team's grants give them."""
    groups: dict[str, Level]
    """The sign-on groups whose people belong to the team, each with its highest level."""
    grants: dict[str, Level]
    """The level that the team has on the objects with each label, which is written `KEY=VALUE`."""
    created_at: float
    waiting_members: dict[str, Level] = msgspec.field(default_factory=dict)
    """Members who get nothing until they are admitted after a restore. Format 3."""
    waiting_groups: dict[str, Level] = msgspec.field(default_factory=dict)


class ProjectRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Quotas for all objects with one label; id is the project's name.

    Each write that uses more quota also writes this record, so that concurrent writes on two
    managers cannot exceed a limit.
    """

    kind = Kind.PROJECT
    label: str
    """The label of the project's objects, as `KEY=VALUE`. No two projects have the same label."""
    max_secrets: int | None = None
    """The most secrets and configs together. None: no limit."""
    max_bytes: int | None = None
    """The limit for the total size of all stored versions of the project's secrets and configs."""
    max_services: int | None = None
    created_at: float
    closed: bool = False
    """Whether only admins and operators with rights for the label may apply it. Format 3."""
