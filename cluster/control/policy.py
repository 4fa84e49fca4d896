"""Authorisation: one table of who may do what, default deny.

Returns the decision as an audit entry. Pure: principal and time are arguments. Certificates are
checked in `callers`, entries stored by `requests`. Source: docs/how-to/certificates.md#identities.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Final

from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Caller, SpiffeId
from strongroom.cluster.store.records import AuditEntry, Kind, Level, SecretRecord

LOCAL_ROOT_NAME: Final = "local-root"


class Role(StrEnum):
    """A principal's role, from its record."""

    ADMIN = "admin"
    DEPLOYER = "deployer"
    MEMBER = "member"
    AUDITOR = "auditor"
    BACKUP = "backup"
    NODE = "node"
    MANAGER = "manager"
    JOINING_MANAGER = "joining-manager"
    LOCAL_ROOT = "local-root"
    ANONYMOUS = "anonymous"


@dataclass(frozen=True, slots=True)
class Principal:
    """A caller with the rights that its record gives it now."""

    identity: SpiffeId | None
    """None for local root and for callers without a certificate."""
    name: str
    """Its name in the audit: the SPIFFE id, `local-root`, or `anonymous@address`."""
    role: Role
    labels: Mapping[str, str] = field(default_factory=dict)
    """A deployer's scope: objects with all of these labels are in reach."""
    grants: Mapping[tuple[str, str], Level] = field(default_factory=dict)
    """What the teams of a deployer or member grant: by label, a pair of key and value."""
    caller: Caller | None = field(default=None, compare=False, repr=False)
    """An operator's certificate, with which a waiting request reads their rights again."""


@dataclass(frozen=True, slots=True)
class Resource:
    """The object of an action.

    An object that does not exist has no labels, so a deployer cannot tell "not yours" from "not
    there".
    """

    kind: str
    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    owner: str = ""
    """Id of the node, manager or operator that owns it, if only the owner may act on it."""
    is_outcome: bool = False
    """The labels are those after the action. Authorised only after the object as it is, so a denial
    need not hide that the object exists."""

    def __str__(self) -> str:
        return f"{self.kind}/{self.name}" if self.name else self.kind


# Rights on a secret with a hook.
#
# A hook receives the secret's values and uses them at a third party with the manager's rights. An
# operator who sets a value by hand chooses what the hook receives, so that needs the right to name
# a hook (`HOOK_USE`), as does ending its schedule. A value that the manager generates does not.


def hook_of(secret: SecretRecord) -> str:
    """Return the name of a secret's hook, or ""."""
    return secret.schedule.hook if secret.schedule is not None else ""


def check_hook_right(principal: Principal, secret: SecretRecord, now: datetime) -> None:
    """Raise PermissionDenied if a secret has a hook that the caller may not use."""
    hook = hook_of(secret)
    if not hook:
        return
    resource = Resource(Kind.SECRET.value, secret.name, secret.labels)
    try:
        authorize(principal, Action.HOOK_USE, resource, now)
    except PermissionDenied:
        raise PermissionDenied(
            f"secret {secret.name!r} has hook {hook!r}, which is given its values: only an admin "
            "sets one by hand or ends the schedule; the manager makes one, through the hook, with "
            f"`strongroom secret rotate {secret.name} --generate`"
        ) from None


class Action(StrEnum):
    """Every action that is authorised; the audit shows the value."""

    SECRET_CREATE = "secret.create"  # noqa: S105  # an action's name
    SECRET_LIST = "secret.list"  # noqa: S105  # an action's name
    SECRET_INSPECT = "secret.inspect"  # noqa: S105  # an action's name
    SECRET_ROTATE = "secret.rotate"  # noqa: S105  # an action's name
    SECRET_COMPARE = "secret.compare"  # noqa: S105  # an action's name
    """To compare the marks of values that one has imported."""
    SECRET_REMOVE = "secret.remove"  # noqa: S105  # an action's name
    SECRET_LABEL = "secret.label"  # noqa: S105  # an action's name
    SECRET_UPDATE = "secret.update"  # noqa: S105  # an action's name
    SECRET_ROLLBACK = "secret.rollback"  # noqa: S105  # an action's name
    SECRET_PRUNE = "secret.prune"  # noqa: S105  # an action's name
    SECRET_RETIRE = "secret.retire"  # noqa: S105  # an action's name
    SECRET_WARN = "secret.warn"  # noqa: S105  # an action's name
    SECRET_WHERE = "secret.where"  # noqa: S105  # an action's name
    SECRET_ACCESS = "secret.access"  # noqa: S105  # an action's name
    """To list who can get or change it; this names operators and teams."""
    SECRET_EXPOSE = "secret.mark-exposed"  # noqa: S105  # an action's name
    SECRET_ISSUE = "secret.issue"  # noqa: S105  # an action's name
    CONFIG_CREATE = "config.create"
    CONFIG_LIST = "config.list"
    CONFIG_INSPECT = "config.inspect"
    CONFIG_READ = "config.read"
    """To read its content."""
    CONFIG_LABEL = "config.label"
    CONFIG_REMOVE = "config.remove"
    SERVICE_CREATE = "service.create"
    SERVICE_LIST = "service.list"
    SERVICE_INSPECT = "service.inspect"
    SERVICE_UPDATE = "service.update"
    SERVICE_ROLLBACK = "service.rollback"
    SERVICE_REMOVE = "service.remove"
    SERVICE_GIVE_UP_NAME = "service.give-up-name"
    """To release the reserved name of a removed service."""
    SERVICE_TASKS = "service.tasks"
    SERVICE_LOGS = "service.logs"
    SERVICE_CERTIFICATE = "service.certificate"
    SERVICE_ACCOUNT = "service.account"
    """To run a service as an existing account of its nodes."""
    SERVICE_IDS = "service.ids"
    """To change which uids and gids services may have."""
    ROLLOUT_LIST = "rollout.list"
    ROLLOUT_INSPECT = "rollout.inspect"
    ROLLOUT_PAUSE = "rollout.pause"
    ROLLOUT_RESUME = "rollout.resume"
    ROLLOUT_ROLLBACK = "rollout.rollback"
    HOOK_USE = "hook.use"
    """To set a secret's hook, which acts at a third party with the manager's rights."""
    HOOK_LIST = "hook.list"
    NODE_LIST = "node.list"
    NODE_INSPECT = "node.inspect"
    NODE_EXPOSURE = "node.exposure"
    NODE_UPDATE = "node.update"
    NODE_REMOVE = "node.remove"
    NODE_ADMIT = "node.admit"
    """To admit a node of the backup after a restore."""
    NODE_TRUST = "node.trust"
    """To create a trust token, whose holder can become the node."""
    NODE_REKEY = "node.rekey"
    """To spend a trust token."""
    NODE_JOIN = "node.join"
    NODE_RETURN = "node.return"
    NODE_RENEW = "node.renew"
    SESSION_OPEN = "session.open"
    TOKEN_CREATE = "token.create"  # noqa: S105  # an action's name
    TOKEN_LIST = "token.list"  # noqa: S105  # an action's name
    TOKEN_REMOVE = "token.remove"  # noqa: S105  # an action's name
    OPERATOR_ADD = "operator.add"
    OPERATOR_LIST = "operator.list"
    OPERATOR_REMOVE = "operator.remove"
    OPERATOR_ENROL = "operator.enrol"
    OPERATOR_RENEW = "operator.renew"
    OPERATOR_LOGIN = "operator.login"
    """To get a certificate for an ID token, or for a password at the directory."""
    OPERATOR_CHECK = "operator.check"
    """To change the groups, or end the access, of an operator as the directory says."""
    OPERATOR_ADMIT = "operator.admit"
    """To let a removed operator sign on again."""
    OPERATOR_ACCEPT = "operator.accept"
    """To retain what a removed operator made."""
    RIGHT_LIST = "waiting-right.list"
    RIGHT_ADMIT = "waiting-right.admit"
    """To put a right in force that a restore or a recovery has suspended."""
    RIGHT_DISCARD = "waiting-right.discard"
    SIGN_ON_READ = "sign-on.read"
    SIGN_ON_SET = "sign-on.set"
    SIGN_ON_TEST = "sign-on.test"
    """To look a person up in the directory, with the rights of its reader."""
    SIGN_ON_REMOVE = "sign-on.remove"
    TEAM_CREATE = "team.create"
    TEAM_LIST = "team.list"
    TEAM_INSPECT = "team.inspect"
    TEAM_UPDATE = "team.update"
    TEAM_REMOVE = "team.remove"
    PROJECT_CREATE = "project.create"
    PROJECT_LIST = "project.list"
    PROJECT_UPDATE = "project.update"
    PROJECT_REMOVE = "project.remove"
    SIGNING_KEY_ADD = "signing-key.add"
    SIGNING_KEY_LIST = "signing-key.list"
    SIGNING_KEY_REMOVE = "signing-key.remove"
    IMAGE_SIGN = "image.sign"
    """To submit a signature of one's own."""
    IMAGE_LIST = "image.list"
    IMAGE_WITHDRAW = "image.withdraw"
    SIGNING_POLICY_LIST = "signing-policy.list"
    SIGNING_POLICY_UPDATE = "signing-policy.update"
    MANAGER_LIST = "manager.list"
    MANAGER_JOIN = "manager.join"
    MANAGER_ACTIVATE = "manager.activate"
    MANAGER_RENEW = "manager.renew"
    MANAGER_REMOVE = "manager.remove"
    MANAGER_GONE = "manager.gone"
    """To record that a removed manager's engine member is removed."""
    STATUS_READ = "status.read"
    METRICS_READ = "metrics.read"
    KEY_ROTATE = "key.rotate"
    ROOT_KEY_INSPECT = "root-key.inspect"
    ROOT_KEY_ROTATE = "root-key.rotate"
    ROOT_KEY_STEP = "root-key.step"
    AUTHORITY_LIST = "authority.list"
    AUTHORITY_ROTATE = "authority.rotate"
    AUTHORITY_RENEW = "authority.renew"
    AUTHORITY_STEP = "authority.step"
    UNLOCK_KEY_ADD = "unlock-key.add"
    UNLOCK_KEY_LIST = "unlock-key.list"
    UNLOCK_KEY_REMOVE = "unlock-key.remove"
    UNLOCK_KEY_ROTATE = "unlock-key.rotate"
    UNLOCK_KEY_VERIFY = "unlock-key.verify"
    AUDIT_READ = "audit.read"
    EVENT_LIST = "event.list"
    STORE_MAINTAIN = "store.maintain"
    STORE_MIGRATE = "store.migrate"
    UPGRADE_FINISH = "upgrade.finish"
    BACKUP_CREATE = "backup.create"
    BACKUP_SCHEDULED = "backup.scheduled"
    """To create a backup by schedule, and record its result."""
    BACKUP_RESTORE = "backup.restore"
    RECOVERY_KEY_CREATE = "recovery-key.create"
    RECOVERY_KEY_LIST = "recovery-key.list"
    RECOVERY_KEY_REMOVE = "recovery-key.remove"
    QUORUM_RECOVER = "quorum.recover"
    PLACEMENT_CHANGE = "placement.change"
    ROLLOUT_UPDATE = "rollout.update"
    ROTATION_STEP = "rotation.step"
    RECORD_SWEEP = "record.sweep"
    CLUSTER_ALIVE = "cluster.alive"
    AUDIT_TRIM = "audit.trim"
    AUDIT_EXPIRE = "audit.expire"
    AUDIT_COPY = "audit.copy"
    KEY_DROP = "key.drop"


class _Reach(StrEnum):
    """The resources on which an action is allowed."""

    ALL = "all"
    LABELLED = "labelled"
    LISTED = "listed"
    """The list is allowed; `in_reach` filters its entries."""
    OWN = "own"


_READS = (
    Action.SECRET_LIST,
    Action.SECRET_INSPECT,
    Action.SECRET_WHERE,
    Action.SECRET_ACCESS,
    Action.CONFIG_LIST,
    Action.CONFIG_INSPECT,
    Action.SERVICE_LIST,
    Action.SERVICE_INSPECT,
    Action.SERVICE_TASKS,
    Action.ROLLOUT_LIST,
    Action.ROLLOUT_INSPECT,
    Action.HOOK_LIST,
    Action.NODE_LIST,
    Action.NODE_INSPECT,
    Action.NODE_EXPOSURE,
    Action.TOKEN_LIST,
    Action.OPERATOR_LIST,
    Action.RIGHT_LIST,
    Action.SIGN_ON_READ,
    Action.TEAM_LIST,
    Action.TEAM_INSPECT,
    Action.PROJECT_LIST,
    Action.SIGNING_KEY_LIST,
    Action.IMAGE_LIST,
    Action.SIGNING_POLICY_LIST,
    Action.MANAGER_LIST,
    Action.STATUS_READ,
    Action.METRICS_READ,
    Action.AUDIT_READ,
    Action.EVENT_LIST,
    Action.RECOVERY_KEY_LIST,
    Action.AUTHORITY_LIST,
    Action.ROOT_KEY_INSPECT,
    Action.UNLOCK_KEY_LIST,
    Action.UNLOCK_KEY_VERIFY,
)
_OPERATOR_WRITES = (
    Action.SECRET_CREATE,
    Action.SECRET_COMPARE,
    Action.SECRET_ROTATE,
    Action.SECRET_REMOVE,
    Action.SECRET_LABEL,
    Action.SECRET_UPDATE,
    Action.SECRET_ROLLBACK,
    Action.SECRET_PRUNE,
    Action.SECRET_EXPOSE,
    Action.CONFIG_CREATE,
    # Not for auditors: people put secrets into configs.
    Action.CONFIG_READ,
    Action.CONFIG_LABEL,
    Action.CONFIG_REMOVE,
    Action.SERVICE_CREATE,
    Action.SERVICE_UPDATE,
    Action.SERVICE_ROLLBACK,
    Action.SERVICE_REMOVE,
    Action.SERVICE_ACCOUNT,
    Action.SERVICE_IDS,
    Action.SERVICE_GIVE_UP_NAME,
    # Not for auditors either: a program may print secrets.
    Action.SERVICE_LOGS,
    Action.ROLLOUT_PAUSE,
    Action.ROLLOUT_RESUME,
    Action.ROLLOUT_ROLLBACK,
    Action.HOOK_USE,
    Action.NODE_UPDATE,
    Action.NODE_REMOVE,
    Action.NODE_ADMIT,
    Action.NODE_TRUST,
    Action.TOKEN_CREATE,
    Action.TOKEN_REMOVE,
    Action.OPERATOR_ADD,
    Action.OPERATOR_REMOVE,
    Action.OPERATOR_ADMIT,
    Action.OPERATOR_ACCEPT,
    Action.RIGHT_ADMIT,
    Action.RIGHT_DISCARD,
    Action.SIGN_ON_SET,
    Action.SIGN_ON_TEST,
    Action.SIGN_ON_REMOVE,
    Action.TEAM_CREATE,
    Action.TEAM_UPDATE,
    Action.TEAM_REMOVE,
    Action.PROJECT_CREATE,
    Action.PROJECT_UPDATE,
    Action.PROJECT_REMOVE,
    Action.SIGNING_KEY_REMOVE,
    Action.IMAGE_WITHDRAW,
    Action.SIGNING_POLICY_UPDATE,
    Action.MANAGER_REMOVE,
    Action.KEY_ROTATE,
    Action.ROOT_KEY_ROTATE,
    Action.AUTHORITY_ROTATE,
    Action.STORE_MAINTAIN,
    Action.UPGRADE_FINISH,
    Action.BACKUP_CREATE,
    Action.RECOVERY_KEY_CREATE,
    Action.RECOVERY_KEY_REMOVE,
    Action.UNLOCK_KEY_ADD,
    Action.UNLOCK_KEY_REMOVE,
    Action.UNLOCK_KEY_ROTATE,
)
_DEPLOYER_LABELLED = (
    Action.SECRET_CREATE,
    Action.SECRET_INSPECT,
    Action.SECRET_WHERE,
    Action.SECRET_ACCESS,
    Action.SECRET_ROTATE,
    Action.SECRET_REMOVE,
    Action.SECRET_LABEL,
    Action.SECRET_UPDATE,
    Action.SECRET_ROLLBACK,
    Action.SECRET_PRUNE,
    Action.CONFIG_CREATE,
    Action.CONFIG_INSPECT,
    Action.CONFIG_READ,
    Action.CONFIG_LABEL,
    Action.CONFIG_REMOVE,
    Action.SERVICE_CREATE,
    Action.SERVICE_INSPECT,
    Action.SERVICE_UPDATE,
    Action.SERVICE_ROLLBACK,
    Action.SERVICE_REMOVE,
    Action.SERVICE_GIVE_UP_NAME,
    Action.SERVICE_TASKS,
    Action.SERVICE_LOGS,
    Action.ROLLOUT_INSPECT,
    Action.ROLLOUT_PAUSE,
    Action.ROLLOUT_RESUME,
    Action.ROLLOUT_ROLLBACK,
)
_VIEWS = frozenset(
    {
        Action.SECRET_INSPECT,
        Action.SECRET_WHERE,
        Action.CONFIG_INSPECT,
        Action.SERVICE_INSPECT,
        Action.SERVICE_TASKS,
        Action.ROLLOUT_INSPECT,
    }
)
"""The labelled actions for which the level `view` is enough; the others need `control`."""
_CREATES = frozenset({Action.SECRET_CREATE, Action.CONFIG_CREATE, Action.SERVICE_CREATE})
_DEPLOYER_LISTED = (
    Action.SECRET_LIST,
    Action.SECRET_COMPARE,
    Action.CONFIG_LIST,
    Action.SERVICE_LIST,
    Action.ROLLOUT_LIST,
    Action.STATUS_READ,
    Action.EVENT_LIST,
    Action.TEAM_LIST,
    Action.PROJECT_LIST,
    Action.SIGNING_KEY_LIST,
    Action.IMAGE_LIST,
    Action.SIGNING_POLICY_LIST,
)
_SIGNING = (Action.SIGNING_KEY_ADD, Action.IMAGE_SIGN)
_OF_SIGNERS = (*_SIGNING, Action.SIGNING_KEY_REMOVE, Action.IMAGE_WITHDRAW)
_WAY_BACK = (
    # For root on a manager's machine, when no operator can connect.
    Action.STATUS_READ,
    Action.AUDIT_READ,
    Action.OPERATOR_ADD,
    Action.OPERATOR_LIST,
    Action.OPERATOR_REMOVE,
    Action.OPERATOR_RENEW,
    # A provider in wrong hands admits people again; root ends that.
    Action.SIGN_ON_READ,
    Action.SIGN_ON_REMOVE,
    Action.TOKEN_CREATE,
    Action.TOKEN_LIST,
    Action.TOKEN_REMOVE,
    Action.NODE_LIST,
    Action.NODE_EXPOSURE,
    Action.NODE_REMOVE,
    Action.NODE_ADMIT,
    # After a quorum recovery, every operator may wait for admission.
    Action.NODE_INSPECT,
    Action.OPERATOR_ADMIT,
    Action.RIGHT_LIST,
    Action.RIGHT_ADMIT,
    Action.RIGHT_DISCARD,
    # For an eviction that rotates the node's secrets; the admin socket has no other route for them.
    Action.SECRET_EXPOSE,
    Action.SECRET_ROTATE,
    Action.MANAGER_LIST,
    Action.MANAGER_REMOVE,
    Action.KEY_ROTATE,
    Action.ROOT_KEY_INSPECT,
    Action.ROOT_KEY_ROTATE,
    Action.STORE_MAINTAIN,
    Action.STORE_MIGRATE,
    Action.QUORUM_RECOVER,
    Action.BACKUP_CREATE,
    Action.BACKUP_RESTORE,
    Action.AUTHORITY_RENEW,
)
_DUTIES = (
    Action.PLACEMENT_CHANGE,
    Action.ROLLOUT_UPDATE,
    Action.ROTATION_STEP,
    Action.AUTHORITY_STEP,
    Action.AUTHORITY_RENEW,
    Action.ROOT_KEY_STEP,
    Action.SECRET_RETIRE,
    Action.SECRET_WARN,
    Action.RECORD_SWEEP,
    Action.OPERATOR_CHECK,
    Action.CLUSTER_ALIVE,
    Action.AUDIT_TRIM,
    Action.AUDIT_EXPIRE,
    Action.AUDIT_COPY,
    Action.KEY_DROP,
    Action.BACKUP_SCHEDULED,
)
_BY_PROOF = (
    # Allowed for every caller: `enrolment` checks the token or the old key.
    Action.NODE_JOIN,
    Action.NODE_RETURN,
    Action.NODE_REKEY,
    Action.OPERATOR_ENROL,
    Action.OPERATOR_LOGIN,
    Action.MANAGER_JOIN,
)

_BY_LABEL: Final = {
    **dict.fromkeys(_DEPLOYER_LABELLED, _Reach.LABELLED),
    **dict.fromkeys(_DEPLOYER_LISTED, _Reach.LISTED),
    Action.OPERATOR_RENEW: _Reach.OWN,
    Action.TEAM_INSPECT: _Reach.OWN,
    **dict.fromkeys(_OF_SIGNERS, _Reach.OWN),
}
_TABLE: Final[Mapping[Role, Mapping[Action, _Reach]]] = {
    Role.ADMIN: {
        **dict.fromkeys((*_READS, *_OPERATOR_WRITES), _Reach.ALL),
        **dict.fromkeys(_SIGNING, _Reach.OWN),
        Action.OPERATOR_RENEW: _Reach.OWN,
    },
    Role.DEPLOYER: _BY_LABEL,
    Role.MEMBER: _BY_LABEL,
    Role.AUDITOR: {
        **dict.fromkeys(_READS, _Reach.ALL),
        Action.OPERATOR_RENEW: _Reach.OWN,
    },
    Role.BACKUP: {
        # A backup is ciphertext: this role reads no name and no value.
        Action.BACKUP_CREATE: _Reach.ALL,
        Action.OPERATOR_RENEW: _Reach.OWN,
    },
    Role.NODE: dict.fromkeys(
        (Action.SESSION_OPEN, Action.SECRET_ISSUE, Action.NODE_RENEW, Action.SERVICE_CERTIFICATE),
        _Reach.OWN,
    ),
    Role.MANAGER: {
        **dict.fromkeys((*_DUTIES, Action.MANAGER_GONE), _Reach.ALL),
        Action.MANAGER_RENEW: _Reach.OWN,
        # A joining manager may repeat the request after it became active: the answer was lost.
        Action.MANAGER_ACTIVATE: _Reach.OWN,
    },
    Role.JOINING_MANAGER: {Action.MANAGER_ACTIVATE: _Reach.OWN},
    Role.LOCAL_ROOT: dict.fromkeys(_WAY_BACK, _Reach.ALL),
    Role.ANONYMOUS: dict.fromkeys(_BY_PROOF, _Reach.ALL),
}


def authorize(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """Return the audit entry of an allowed action, to be committed in the action's transaction.

    Raises PermissionDenied for every action that the table does not allow.
    """
    reach = _TABLE[principal.role].get(action)
    if reach is None or not _reaches(principal, action, reach, resource):
        if resource.is_outcome:
            raise PermissionDenied(
                f"this would change the labels of {resource.kind} {resource.name} so that you no "
                "longer control it; keep your own labels, or ask an admin to hand it over"
            )
        raise PermissionDenied(_denial(principal, action))
    return _entry(principal, action, resource, now, allowed=True, detail=detail)


def refusal(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """Return the audit entry of a denied action."""
    return _entry(principal, action, resource, now, allowed=False, detail=detail)


def level_on(principal: Principal, labels: Mapping[str, str]) -> Level:
    """Return what an operator may do with objects that have these labels.

    The highest counts of a deployer's own scope and of each grant of a team.
    """
    match principal.role:
        case Role.ADMIN:
            return Level.CONTROL
        case Role.AUDITOR:
            return Level.VIEW
        case Role.DEPLOYER if _carries(labels, principal.labels):
            return Level.CONTROL
        case Role.DEPLOYER | Role.MEMBER:
            grants = principal.grants
            return max(
                (grants.get(label, Level.NONE) for label in labels.items()), default=Level.NONE
            )
        case _:
            return Level.NONE


def in_reach(principal: Principal, labels: Mapping[str, str], level: Level = Level.VIEW) -> bool:
    """Return whether an operator has at least this level on an object with these labels."""
    return level_on(principal, labels) >= level


def sees_all(principal: Principal) -> bool:
    """Return whether an operator sees every object, whatever its labels."""
    return principal.role in {Role.ADMIN, Role.AUDITOR}


def scopes_of(principal: Principal) -> Sequence[Mapping[str, str]]:
    """Return sets of labels: each object in an operator's reach has all labels of one of them."""
    if sees_all(principal):
        return ({},)
    own = [principal.labels] if principal.role is Role.DEPLOYER else []
    return (*own, *({key: value} for key, value in principal.grants))


def _reaches(principal: Principal, action: Action, reach: _Reach, resource: Resource) -> bool:
    match reach:
        case _Reach.ALL | _Reach.LISTED:
            return True
        case _Reach.LABELLED:
            needed = Level.VIEW if action in _VIEWS else Level.CONTROL
            return in_reach(principal, resource.labels, needed)
        case _Reach.OWN:
            return (
                principal.identity is not None
                and resource.owner != ""
                and resource.owner == principal.identity.subject
            )


def _carries(labels: Mapping[str, str], required: Mapping[str, str]) -> bool:
    return all(labels.get(key) == value for key, value in required.items())


def _denial(principal: Principal, action: Action) -> str:  # one for each case
    """Return the message of a denial; nodes and managers get no details."""
    match principal.role:
        case Role.DEPLOYER | Role.MEMBER if action in _OF_SIGNERS:
            return f"{action.value} is only for your own keys and signatures; ask an admin"
        case Role.DEPLOYER if action in _CREATES:
            labels = " ".join(f"--label {key}={value}" for key, value in principal.labels.items())
            return f"what a deployer creates carries all of their labels; add {labels}"
        case Role.DEPLOYER if action in _TABLE[Role.DEPLOYER]:
            return (
                f"{action.value} is not permitted on this object, or there is no such object; a "
                "deployer reaches only what carries their labels"
            )
        case Role.MEMBER if action in _BY_LABEL and not principal.grants:
            name = principal.identity.subject if principal.identity is not None else "NAME"
            return (
                "you are in no team, so nothing is in your reach; ask an admin for "
                f"`strongroom team update TEAM --member {name}`"
            )
        case Role.MEMBER if action in _CREATES:
            controlled = [k for k, level in principal.grants.items() if level is Level.CONTROL]
            if not controlled:
                return "your teams may view or use objects; creating one needs a grant of `control`"
            labels = " or ".join(f"--label {key}={value}" for key, value in controlled)
            return f"what you create carries a label that a team of yours controls; add {labels}"
        case Role.MEMBER if action in _BY_LABEL:
            return (
                f"{action.value} is not permitted on this object, or there is no such object; "
                "`strongroom team ls` shows what your teams grant"
            )
        case (
            Role.ADMIN | Role.AUDITOR | Role.BACKUP | Role.LOCAL_ROOT | Role.DEPLOYER | Role.MEMBER
        ):
            return f"a caller of role {principal.role.value} may not do {action.value}"
        case Role.NODE | Role.MANAGER | Role.JOINING_MANAGER | Role.ANONYMOUS:
            return PermissionDenied.default_message


def _entry(
    principal: Principal,
    action: Action,
    resource: Resource,
    now: datetime,
    *,
    allowed: bool,
    detail: str = "",
) -> AuditEntry:
    return AuditEntry(
        at=now.timestamp(),
        caller=principal.name,
        action=action.value,
        resource=str(resource),
        allowed=allowed,
        detail=detail,
    )
