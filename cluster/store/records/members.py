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
    """Who set it last; recorded as the reason for moved tasks."""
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
    """The step of an authority's rotation in which its newest certificate was issued."""
    created_by: str = ""
    """Who created its join token. Format 3."""
    reserved_for: tuple[str, ...] = ()
    """Labels as `KEY=VALUE`; if set, it takes only services with one of them. Format 3."""

    @property
    def waits(self) -> bool:
        """Whether it has to be admitted after a restore."""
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
    """Names of some services that have it. Format 3, as are the next two."""
    config: bool = False
    is_dropped: bool = False
    """Whether the node no longer has it; a third party may still accept it."""


class BlockedStart(msgspec.Struct, frozen=True):
    """A container that does not run because a volume was refused, by its node's report."""

    container: str
    """Its name; empty if the agent cannot ask the engine."""
    volume: str
    """Empty for a program that does run, without its files; `container` then describes it."""
    service: str
    """The name in the volume's options; no such service need exist."""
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
    """"kernel" or "given"."""
    strength: str = ""
    """"secure" or "weak": the protection of its mounts, as tested by the agent."""
    boot_id: str = ""
    agent: str = ""
    """A digest that differs for each agent process; empty before `strongroom upgrade finish`."""
    serial: str = ""
    """Of the certificate that opened the session; empty before `strongroom upgrade finish`."""
    rival: str = ""
    """`<manager id>/<session id>` of another running agent with the same identity, as after cloning
    a machine."""
    rival_address: str = ""
    lost: tuple[LostVersion, ...] = ()
    unacknowledged_since: float | None = None
    """Since when the node has acknowledged nothing, once that is overdue. Format 3."""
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
    """Written only in a store of format 2, as is MEMBER: release 0.1.0 cannot read them."""
    MEMBER = "member"
    """Reaches nothing but what their teams grant."""


class Person(msgspec.Struct, frozen=True):
    """Who signs on. The provider never gives a subject to somebody else; names may change."""

    issuer: str
    subject: str


class NameClaim(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an operator's name is made from; it recognises them when their subject changes."""

    value: str
    """Exactly as the provider stated it."""
    verified: bool = False
    """Whether it is an email address that the provider vouches for."""
    client_id: str = ""
    """The client for which the subject was issued."""
    account: str = ""
    """The provider's id of the person for all clients, where subjects differ by client."""
    entry: str = ""
    """At a directory: the normalised DN at which the person was last seen."""
    why_ended: str = ""
    """At a directory: why the periodic check ended their access."""


class TakenIdToken(msgspec.Struct, frozen=True):
    """An ID token that cannot be used again."""

    digest: str
    """Hex SHA-256 of what its signature covers."""
    until: float
    """When it is too old anyway."""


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
    """The step of an authority's rotation in which their newest certificate was issued."""
    groups: tuple[str, ...] = ()
    """The groups that the sign-on provider named last."""
    person: Person | None = None
    """Set if they sign on at the provider; then their certificate is not renewed."""
    taken: tuple[TakenIdToken, ...] = ()
    """The ID tokens that gave them a certificate and are still valid."""
    created_by: str = ""
    """Who added them, or set the provider at which they first signed on. Format 3."""
    claim: NameClaim | None = None
    """What the provider said of them at their last sign-on. Format 3."""

    @property
    def waits(self) -> bool:
        """Whether they have to be added or admitted again after a restore."""
        return self.removed_at == NOT_ADMITTED


class DepartureRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The removal of an operator who left something behind that gives access; id is the name.

    It outlives the operator's record, which is replaced when the name is used again.
    """

    kind = Kind.DEPARTURE
    removed_at: float
    accepted: tuple[str, ...]
    """Ids of what an admin has decided to retain, as `control.rules.rights.leftovers` forms
    them."""
    name_reused_at: float | None = None
    """When the next operator of this name was added. Set once their own record, which says so too,
    is replaced after a restore. Format 5."""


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
    """The reservation of admitted nodes. Format 3."""
    created_at: float
    created_by: str


class KeptName(msgspec.Struct, frozen=True):
    """Reserves the name of a removed service for those who had access to it."""

    labels: dict[str, str]
    """Labels of the removed service; operators with access to them may reuse the name."""
    since: float
    uid: int = 0
    """Its uid, as files of its program may remain on the nodes. 0: unknown."""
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
    kept: KeptName | None = None
    """Set once the service is removed."""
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
    """Nothing, not even learn that they exist. Never stored: it is the default."""
    VIEW = 1
    USE = 2
    """Services of the team may refer to its secrets and configs."""
    CONTROL = 3
    """What a deployer may do with such objects."""

    def __str__(self) -> str:
        return self.name.lower()


class TeamRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A team; id is its name."""

    kind = Kind.TEAM
    members: dict[str, Level]
    """Names of operators, each with the highest level that the team's grants give them."""
    groups: dict[str, Level]
    """Groups of the sign-on provider whose people belong to the team, likewise."""
    grants: dict[str, Level]
    """The level that the team has on the objects with each label, which is written `KEY=VALUE`."""
    created_at: float
    waiting_members: dict[str, Level] = msgspec.field(default_factory=dict)
    """Members who get nothing until they are admitted after a restore. Format 3."""
    waiting_groups: dict[str, Level] = msgspec.field(default_factory=dict)


class ProjectRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """Limits what carries a label; id is its name.

    Each write that adds to it writes this record too, so that two managers together cannot pass a
    limit.
    """

    kind = Kind.PROJECT
    label: str
    """As `KEY=VALUE`; no two projects have the same."""
    max_secrets: int | None = None
    """The most secrets and configs together. None: no limit."""
    max_bytes: int | None = None
    """The limit for the size of all their stored versions."""
    max_services: int | None = None
    created_at: float
    closed: bool = False
    """Whether only admins and those to whom the label gives rights may set it. Format 3."""
