"""The access policy: a table of who may do what. Anything not in the table is denied. Pure.

If each route checked rights in its own way, nobody could say what a role may do. So every operation
calls `authorize` with a principal (who), an action (what) and a resource (on which object), and the
class `Action` has one row for each action:

    SECRET_INSPECT = "secret.inspect", ADMIN, AUDITOR, VIEW

Admins and auditors may inspect any secret. Deployers and members may inspect a secret if its labels
give them at least the level `view` (`level_on`); such an object is *in their reach*.

The decision is returned as an audit entry, which `requests` stores in the action's transaction.
Certificates are checked earlier, in the module `callers`.
Source: docs/how-to/certificates.md#identities.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Final, Self

from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.identity import Caller, SpiffeId
from strongroom.cluster.store.records.audit import NO_SUBJECTS, AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import SecretRecord

LOCAL_ROOT_NAME: Final = "local-root"


class Role(StrEnum):
    """The role of an operator, node or other client, which determines what it may do."""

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
    """The client that makes a request, together with the client's current access rights."""

    identity: SpiffeId | None
    """The identity from the client's certificate. None for local root and anonymous clients."""
    name: str
    """The client's name in the audit log: a SPIFFE id, `local-root`, or `anonymous@address`."""
    role: Role
    labels: Mapping[str, str] = field(default_factory=dict)
    """A deployer's labels. The deployer controls every object that has all of them."""
    grants: Mapping[tuple[str, str], Level] = field(default_factory=dict)
    """The access level that the operator's teams grant for each label (key, value)."""
    caller: Caller | None = field(default=None, compare=False, repr=False)
    """The details of the certificate with which the operator authenticated.

    A long-running request uses them to check that the operator still has access.
    """
    address: str = field(default="", compare=False)
    """The IP address of the client's connection, for the audit log. It gives no rights."""


@dataclass(frozen=True, slots=True)
class Resource:
    """The target of an action, such as a secret, with the facts that an access check needs.

    An object that does not exist has no labels, so a deployer is denied access to it. A deployer
    therefore cannot tell "not there" from "not yours".
    """

    kind: str
    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    owner: str = ""
    """The id of the node, manager or operator to which the object belongs.

    Some actions are allowed only to the owner. For example, a node renews only its own certificate.
    """
    is_outcome: bool = False
    """Whether this describes the object as it will be after a change of its labels.

    The client has then already passed a check with the old labels. So a denial need not hide that
    the object exists.
    """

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
    """Raise PermissionDenied if `secret` has a hook and `principal` may not use hooks.

    A hook receives the secret's values, so setting a value by hand counts as using the hook.
    """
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


@dataclass(frozen=True, slots=True)
class Allowed:
    """One rule of the access policy: clients with one of the `roles` may perform an action.

    `level` and `only_own` add further conditions.
    """

    roles: Collection[Role]
    level: Level | None = None
    """The minimum access level that the client must have on the object, or None for no minimum."""
    only_own: bool = False
    """Whether the rule applies only to objects that the client owns (`Resource.owner`)."""


_BY_LABEL: Final = (Role.DEPLOYER, Role.MEMBER)

ADMIN: Final = Allowed({Role.ADMIN})
AUDITOR: Final = Allowed({Role.AUDITOR})
BACKUP: Final = Allowed({Role.BACKUP})
VIEW: Final = Allowed(_BY_LABEL, Level.VIEW)
CONTROL: Final = Allowed(_BY_LABEL, Level.CONTROL)
FILTERED: Final = Allowed(_BY_LABEL)
"""The rule that allows an action, such as listing secrets, to all deployers and members.

The operation itself must then filter out the objects that the operator may not see (`in_reach`).
"""
OWNER: Final = Allowed({Role.ADMIN, *_BY_LABEL}, only_own=True)
SAME_OPERATOR: Final = Allowed({Role.ADMIN, Role.AUDITOR, Role.BACKUP, *_BY_LABEL}, only_own=True)
SAME_NODE: Final = Allowed({Role.NODE}, only_own=True)
SAME_MANAGER: Final = Allowed({Role.MANAGER}, only_own=True)
JOINING_MANAGER: Final = Allowed({Role.JOINING_MANAGER}, only_own=True)
MANAGER: Final = Allowed({Role.MANAGER})
ROOT: Final = Allowed({Role.LOCAL_ROOT})
"""Allows root on a manager's machine, as a fallback for when no operator has access."""
ANONYMOUS: Final = Allowed({Role.ANONYMOUS})
"""The rule that allows an action, such as joining, to clients without a certificate.

The operation itself must authenticate the client, for example by a token or a password.
"""


class Action(StrEnum):
    """The actions that clients can request. This enum is also the access policy's table.

    Each member gives the action's name in the audit log, followed by the rules that allow it.
    """

    allowed_for: tuple[Allowed, ...]

    def __new__(cls, name: str, *allowed_for: Allowed) -> Self:
        """Create an enum member from its audit log name and the rules that permit the action."""
        action = str.__new__(cls, name)
        action._value_ = name
        action.allowed_for = allowed_for
        return action

    SECRET_CREATE = "secret.create", ADMIN, CONTROL
    SECRET_LIST = "secret.list", ADMIN, AUDITOR, FILTERED
    SECRET_INSPECT = "secret.inspect", ADMIN, AUDITOR, VIEW
    SECRET_ROTATE = "secret.rotate", ADMIN, CONTROL, ROOT
    SECRET_COMPARE = "secret.compare", ADMIN, FILTERED
    """To check whether a secret still has the value that the requesting operator imported."""
    SECRET_REMOVE = "secret.remove", ADMIN, CONTROL
    SECRET_LABEL = "secret.label", ADMIN, CONTROL
    SECRET_UPDATE = "secret.update", ADMIN, CONTROL
    SECRET_ROLLBACK = "secret.rollback", ADMIN, CONTROL
    SECRET_PRUNE = "secret.prune", ADMIN, CONTROL
    SECRET_RETIRE = "secret.retire", MANAGER
    SECRET_WARN = "secret.warn", MANAGER
    SECRET_WHERE = "secret.where", ADMIN, AUDITOR, VIEW
    SECRET_ACCESS = "secret.access", ADMIN, AUDITOR, CONTROL
    """To list the operators and teams who can get or change a secret."""
    SECRET_EXPOSE = "secret.mark-exposed", ADMIN, ROOT
    """To mark versions as exposed when a node is evicted.

    Root on a manager's machine may evict nodes, and so needs this action and `SECRET_ROTATE`. Root
    cannot request either action separately.
    """
    SECRET_ISSUE = "secret.issue", SAME_NODE
    CONFIG_CREATE = "config.create", ADMIN, CONTROL
    CONFIG_LIST = "config.list", ADMIN, AUDITOR, FILTERED
    CONFIG_INSPECT = "config.inspect", ADMIN, AUDITOR, VIEW
    CONFIG_READ = "config.read", ADMIN, CONTROL
    """To read a config's content. Auditors cannot, because people put secrets into configs."""
    CONFIG_LABEL = "config.label", ADMIN, CONTROL
    CONFIG_REMOVE = "config.remove", ADMIN, CONTROL
    SERVICE_CREATE = "service.create", ADMIN, CONTROL
    SERVICE_LIST = "service.list", ADMIN, AUDITOR, FILTERED
    SERVICE_INSPECT = "service.inspect", ADMIN, AUDITOR, VIEW
    SERVICE_UPDATE = "service.update", ADMIN, CONTROL
    SERVICE_ROLLBACK = "service.rollback", ADMIN, CONTROL
    SERVICE_REMOVE = "service.remove", ADMIN, CONTROL
    SERVICE_GIVE_UP_NAME = "service.give-up-name", ADMIN, CONTROL
    """To release the reserved name of a removed service."""
    SERVICE_TASKS = "service.tasks", ADMIN, AUDITOR, VIEW
    SERVICE_LOGS = "service.logs", ADMIN, CONTROL
    """To read a service's output. Auditors cannot, because a program may print secrets."""
    SERVICE_CERTIFICATE = "service.certificate", SAME_NODE
    SERVICE_ACCOUNT = "service.account", ADMIN
    """To run a service under a user account that already exists on the nodes."""
    SERVICE_IDS = "service.ids", ADMIN
    """To change which uids and gids services may have."""
    ROLLOUT_LIST = "rollout.list", ADMIN, AUDITOR, FILTERED
    ROLLOUT_INSPECT = "rollout.inspect", ADMIN, AUDITOR, VIEW
    ROLLOUT_PAUSE = "rollout.pause", ADMIN, CONTROL
    ROLLOUT_RESUME = "rollout.resume", ADMIN, CONTROL
    ROLLOUT_ROLLBACK = "rollout.rollback", ADMIN, CONTROL
    HOOK_USE = "hook.use", ADMIN
    """To use a hook: for example to attach it to a secret, or to choose a value for it.

    This is restricted because a hook changes passwords in another system with the manager's rights.
    """
    HOOK_LIST = "hook.list", ADMIN, AUDITOR, ROOT
    HOOK_ADD = "hook.add", ROOT
    """To store a hook. Not even an admin may, because a hook sends values to any address."""
    HOOK_REMOVE = "hook.remove", ROOT
    HOOK_TRY = "hook.try", MANAGER
    """To have another manager test a hook that is about to be stored."""
    NODE_LIST = "node.list", ADMIN, AUDITOR, ROOT
    NODE_INSPECT = "node.inspect", ADMIN, AUDITOR, ROOT
    NODE_EXPOSURE = "node.exposure", ADMIN, AUDITOR, ROOT
    NODE_UPDATE = "node.update", ADMIN
    NODE_REMOVE = "node.remove", ADMIN, ROOT
    NODE_ADMIT = "node.admit", ADMIN, ROOT
    """To let a node connect again after the cluster was restored from a backup."""
    NODE_TRUST = "node.trust", ADMIN, ROOT
    """To create a trust token, with which a machine can take on an existing node's identity."""
    NODE_REKEY = "node.rekey", ANONYMOUS
    """To redeem a trust token, which gives an existing node a certificate for a new key."""
    NODE_JOIN = "node.join", ANONYMOUS
    NODE_RETURN = "node.return", ANONYMOUS
    NODE_RENEW = "node.renew", SAME_NODE
    SESSION_OPEN = "session.open", SAME_NODE
    TOKEN_CREATE = "token.create", ADMIN, ROOT
    TOKEN_LIST = "token.list", ADMIN, AUDITOR, ROOT
    TOKEN_REMOVE = "token.remove", ADMIN, ROOT
    OPERATOR_ADD = "operator.add", ADMIN, ROOT
    OPERATOR_LIST = "operator.list", ADMIN, AUDITOR, ROOT
    OPERATOR_REMOVE = "operator.remove", ADMIN, ROOT
    OPERATOR_ENROL = "operator.enrol", ANONYMOUS
    OPERATOR_RENEW = "operator.renew", SAME_OPERATOR, ROOT
    OPERATOR_CONFIRM = "operator.confirm", SAME_OPERATOR
    """To report that a renewed certificate was saved, so that a CA rotation can go on."""
    OPERATOR_LOGIN = "operator.login", ANONYMOUS
    """To get an operator certificate by presenting an ID token or an LDAP password."""
    OPERATOR_CHECK = "operator.check", MANAGER
    """To apply the result of checking an operator against the LDAP directory.

    The manager updates the operator's groups, or ends the operator's access.
    """
    OPERATOR_ADMIT = "operator.admit", ADMIN, ROOT
    """To let a removed operator sign on again."""
    OPERATOR_ACCEPT = "operator.accept", ADMIN
    """To approve things that a removed operator created and that still give access.

    Join tokens and nodes are examples.
    """
    RIGHT_LIST = "waiting-right.list", ADMIN, AUDITOR, ROOT
    RIGHT_ADMIT = "waiting-right.admit", ADMIN, ROOT
    """To reinstate an access right that a restore or a recovery has suspended."""
    RIGHT_DISCARD = "waiting-right.discard", ADMIN, ROOT
    SIGN_ON_READ = "sign-on.read", ADMIN, AUDITOR, ROOT
    SIGN_ON_SET = "sign-on.set", ADMIN
    SIGN_ON_TEST = "sign-on.test", ADMIN
    """To look a person up in the LDAP directory, using the cluster's account there."""
    SIGN_ON_REMOVE = "sign-on.remove", ADMIN, ROOT
    """To turn off logins through the identity provider.

    Root on a manager's machine may do this too, in case the provider is compromised. Removing the
    attacker's operators would not help, because the provider could let the attacker in again.
    """
    TEAM_CREATE = "team.create", ADMIN
    TEAM_LIST = "team.list", ADMIN, AUDITOR, FILTERED
    TEAM_INSPECT = "team.inspect", ADMIN, AUDITOR, OWNER
    TEAM_UPDATE = "team.update", ADMIN
    TEAM_REMOVE = "team.remove", ADMIN
    PROJECT_CREATE = "project.create", ADMIN
    PROJECT_LIST = "project.list", ADMIN, AUDITOR, FILTERED
    PROJECT_UPDATE = "project.update", ADMIN
    PROJECT_REMOVE = "project.remove", ADMIN
    SIGNING_KEY_ADD = "signing-key.add", OWNER
    SIGNING_KEY_LIST = "signing-key.list", ADMIN, AUDITOR, FILTERED
    SIGNING_KEY_REMOVE = "signing-key.remove", ADMIN, OWNER
    IMAGE_SIGN = "image.sign", OWNER
    """To submit an image signature made with the operator's own signing key."""
    IMAGE_LIST = "image.list", ADMIN, AUDITOR, FILTERED
    IMAGE_WITHDRAW = "image.withdraw", ADMIN, OWNER
    SIGNING_POLICY_LIST = "signing-policy.list", ADMIN, AUDITOR, FILTERED
    SIGNING_POLICY_UPDATE = "signing-policy.update", ADMIN
    MANAGER_LIST = "manager.list", ADMIN, AUDITOR, ROOT
    MANAGER_JOIN = "manager.join", ANONYMOUS
    MANAGER_ACTIVATE = "manager.activate", SAME_MANAGER, JOINING_MANAGER
    """To mark a joining manager as active. Each manager requests this for itself.

    An active manager is allowed this action too, so that a retry succeeds.
    """
    MANAGER_RENEW = "manager.renew", SAME_MANAGER
    MANAGER_REMOVE = "manager.remove", ADMIN, ROOT
    MANAGER_GONE = "manager.gone", MANAGER
    """To record that a manager has been removed from etcd, which completes its removal."""
    STATUS_READ = "status.read", ADMIN, AUDITOR, FILTERED, ROOT
    METRICS_READ = "metrics.read", ADMIN, AUDITOR
    KEY_ROTATE = "key.rotate", ADMIN, ROOT
    ROOT_KEY_INSPECT = "root-key.inspect", ADMIN, AUDITOR, ROOT
    ROOT_KEY_ROTATE = "root-key.rotate", ADMIN, ROOT
    ROOT_KEY_STEP = "root-key.step", MANAGER
    AUTHORITY_LIST = "authority.list", ADMIN, AUDITOR
    AUTHORITY_ROTATE = "authority.rotate", ADMIN
    AUTHORITY_UPDATE = "authority.update", ADMIN
    AUTHORITY_RENEW = "authority.renew", MANAGER, ROOT
    AUTHORITY_STEP = "authority.step", MANAGER
    UNLOCK_KEY_ADD = "unlock-key.add", ADMIN
    UNLOCK_KEY_LIST = "unlock-key.list", ADMIN, AUDITOR
    UNLOCK_KEY_REMOVE = "unlock-key.remove", ADMIN
    UNLOCK_KEY_ROTATE = "unlock-key.rotate", ADMIN
    UNLOCK_KEY_VERIFY = "unlock-key.verify", ADMIN, AUDITOR
    AUDIT_READ = "audit.read", ADMIN, AUDITOR, ROOT
    EVENT_LIST = "event.list", ADMIN, AUDITOR, FILTERED
    STORE_MIGRATE = "store.migrate", ROOT
    UPGRADE_FINISH = "upgrade.finish", ADMIN
    BACKUP_CREATE = "backup.create", ADMIN, BACKUP, ROOT
    """To create a backup. Backups are encrypted, so this reveals no secret names or values."""
    BACKUP_SCHEDULED = "backup.scheduled", MANAGER
    """To create a scheduled backup, and record its result."""
    BACKUP_RESTORE = "backup.restore", ROOT
    RECOVERY_KEY_CREATE = "recovery-key.create", ADMIN
    RECOVERY_KEY_LIST = "recovery-key.list", ADMIN, AUDITOR
    RECOVERY_KEY_REMOVE = "recovery-key.remove", ADMIN
    QUORUM_RECOVER = "quorum.recover", ROOT
    PLACEMENT_CHANGE = "placement.change", MANAGER
    ROLLOUT_UPDATE = "rollout.update", MANAGER
    ROTATION_STEP = "rotation.step", MANAGER
    RECORD_SWEEP = "record.sweep", MANAGER
    CLUSTER_ALIVE = "cluster.alive", MANAGER
    AUDIT_TRIM = "audit.trim", MANAGER
    AUDIT_EXPIRE = "audit.expire", MANAGER
    AUDIT_COPY = "audit.copy", MANAGER
    KEY_DROP = "key.drop", MANAGER


_CREATES: Final = frozenset({Action.SECRET_CREATE, Action.CONFIG_CREATE, Action.SERVICE_CREATE})
_OF_SIGNERS: Final = frozenset(
    {Action.SIGNING_KEY_ADD, Action.SIGNING_KEY_REMOVE, Action.IMAGE_SIGN, Action.IMAGE_WITHDRAW}
)
"""The actions that deployers and members may perform only on their own keys or signatures.

A denial of one of these actions gets a special error message.
"""


def authorize(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """Check that `principal` may perform `action` on `resource`, and return the audit entry.

    The entry should be committed in the same transaction as the action. Raises PermissionDenied
    unless a rule in `Action` allows the action.
    """
    if not _is_allowed(principal, action, resource):
        if resource.is_outcome:
            raise PermissionDenied(
                f"this would change the labels of {resource.kind} {resource.name} so that you no "
                "longer control it; keep your own labels, or ask an admin to hand it over"
            )
        raise PermissionDenied(_explain_denial(principal, action))
    return _make_entry(principal, action, resource, now, allowed=True, detail=detail)


def refusal(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """Return the audit entry of a denied action."""
    return _make_entry(principal, action, resource, now, allowed=False, detail=detail)


def level_on(principal: Principal, labels: Mapping[str, str]) -> Level:
    """Return the operator's access level on an object that has `labels`.

    Admins control every object, and auditors can view every object. A deployer controls the objects
    that have all of the deployer's own labels.

    Deployers and members also get access through teams, which grant a level per label. If several
    grants match the object, the highest level applies.
    """
    match principal.role:
        case Role.ADMIN:
            return Level.CONTROL
        case Role.AUDITOR:
            return Level.VIEW
        case Role.DEPLOYER if _has_labels(labels, principal.labels):
            return Level.CONTROL
        case Role.DEPLOYER | Role.MEMBER:
            grants = principal.grants
            return max(
                (grants.get(label, Level.NONE) for label in labels.items()), default=Level.NONE
            )
        case _:
            return Level.NONE


def in_reach(principal: Principal, labels: Mapping[str, str], level: Level = Level.VIEW) -> bool:
    """Return whether an operator has at least `level` access to an object with `labels`."""
    return level_on(principal, labels) >= level


def sees_all(principal: Principal) -> bool:
    """Return whether an operator sees every object, whatever its labels."""
    return principal.role in {Role.ADMIN, Role.AUDITOR}


def scopes_of(principal: Principal) -> Sequence[Mapping[str, str]]:
    """Return an operator's scopes: the sets of labels that make an object visible to them.

    An object matches a scope if it has all of that scope's labels. One match is enough. An empty
    scope matches everything.
    """
    if sees_all(principal):
        return ({},)
    own = [principal.labels] if principal.role is Role.DEPLOYER else []
    return (*own, *({key: value} for key, value in principal.grants))


def _is_allowed(principal: Principal, action: Action, resource: Resource) -> bool:
    for allowed in action.allowed_for:
        if (
            principal.role in allowed.roles
            and (allowed.level is None or in_reach(principal, resource.labels, allowed.level))
            and (not allowed.only_own or _owns(principal, resource))
        ):
            return True
    return False


def _owns(principal: Principal, resource: Resource) -> bool:
    return (
        principal.identity is not None
        and resource.owner != ""
        and resource.owner == principal.identity.subject
    )


def _has_labels(labels: Mapping[str, str], required: Mapping[str, str]) -> bool:
    return all(labels.get(key) == value for key, value in required.items())


def _explain_denial(principal: Principal, action: Action) -> str:
    """Return the error message for a denied action. Nodes and managers get a generic message."""
    is_for_role = any(principal.role in allowed.roles for allowed in action.allowed_for)
    match principal.role:
        case Role.DEPLOYER | Role.MEMBER if action in _OF_SIGNERS:
            return f"{action.value} is only for your own keys and signatures; ask an admin"
        case Role.DEPLOYER if action in _CREATES:
            labels = " ".join(f"--label {key}={value}" for key, value in principal.labels.items())
            return f"what a deployer creates carries all of their labels; add {labels}"
        case Role.DEPLOYER if is_for_role:
            return (
                f"you may not do this ({action.value}) with this object, or there is no such "
                "object; a deployer reaches only what carries their labels"
            )
        case Role.MEMBER if is_for_role and not principal.grants:
            name = principal.identity.subject if principal.identity is not None else "NAME"
            return (
                "you are in no team, so nothing is in your reach; ask an admin for "
                f"`strongroom team update TEAM --member {name}`"
            )
        case Role.MEMBER if action in _CREATES:
            controlled = [
                label for label, level in principal.grants.items() if level is Level.CONTROL
            ]
            if not controlled:
                return "your teams may view or use objects; creating one needs a grant of `control`"
            labels = " or ".join(f"--label {key}={value}" for key, value in controlled)
            return f"what you create carries a label that a team of yours controls; add {labels}"
        case Role.MEMBER if is_for_role:
            return (
                f"you may not do this ({action.value}) with this object, or there is no such "
                "object; `strongroom team ls` shows what your teams grant"
            )
        case (
            Role.ADMIN | Role.AUDITOR | Role.BACKUP | Role.LOCAL_ROOT | Role.DEPLOYER | Role.MEMBER
        ):
            denial = f"a caller of role {principal.role.value} may not do {action.value}"
            return denial + _advise_on_role(principal, action)
        case Role.NODE | Role.MANAGER | Role.JOINING_MANAGER | Role.ANONYMOUS:
            return PermissionDenied.default_message


def _advise_on_role(principal: Principal, action: Action) -> str:
    """Return advice on who may perform `action`, to append to a "permission denied" message.

    Returns "" if neither an admin nor root may perform the action.
    """
    if ADMIN not in action.allowed_for:
        return "; run the command as root on a manager" if ROOT in action.allowed_for else ""
    if principal.role is Role.LOCAL_ROOT:
        return "; run the command as an admin, without --admin-socket"
    return "; ask an admin, or choose a context with another role from `strongroom context ls`"


def _make_entry(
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
        address=principal.address,
        subjects=NO_SUBJECTS,
    )
