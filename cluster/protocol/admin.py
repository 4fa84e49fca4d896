"""Messages of the admin socket, and the states of a manager."""

from enum import StrEnum

import msgspec

from strongroom.cluster.protocol.api.rights import Right


class InitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Create a cluster."""

    unlock_key: str
    engine: str
    trust_domain: str
    operator: str
    csr: bytes
    node_ttl_s: float = 86_400.0
    """Life of a node's certificate; `cluster.manager.new_cluster` checks the limits."""
    service_ttl_s: float = 3_600.0
    """Life of a service's certificate."""
    service_ids: str | None = None
    """FIRST-LAST: the uids and gids for services."""

    def __repr__(self) -> str:
        return "InitRequest(<redacted>)"


class JoinRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Join this manager to a cluster."""

    unlock_key: str
    token: str
    managers: tuple[str, ...]
    """host:port of join listeners."""

    def __repr__(self) -> str:
        return "JoinRequest(<redacted>)"


class UnlockRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Unlock this manager."""

    unlock_key: str

    def __repr__(self) -> str:
        return "UnlockRequest(<redacted>)"


class RenewRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Renew an operator's certificate, by order of local root."""

    name: str
    csr: bytes


class RestoreRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Restore the backup that was sent before, into this empty manager."""

    unlock_key: str
    """Opens the backup, unless there is a recovery key; unlocks the restored cluster."""
    engine: str
    operator: str
    csr: bytes
    recovery_key: str = ""
    new_authorities: bool = False
    """Whether every key is replaced; `unlock_key` must then be a new one."""
    old_unlock_key: str = ""
    """Opens the backup in place of `unlock_key`."""

    def __repr__(self) -> str:
        return "RestoreRequest(<redacted>)"


class Restored(msgspec.Struct, frozen=True):
    """The result of a restore, sent before the last step."""

    reply: dict[str, object]
    """The certificate and the cluster's addresses for the first operator."""
    as_of: float
    nodes: tuple[dict[str, object], ...]
    """Name and labels of the nodes in the backup, which wait for admission."""
    operators: tuple[dict[str, object], ...]
    """Name, role and labels of the operators to add again."""
    rights: tuple[Right, ...] = ()
    """Every suspended right but those of nodes, with the command that gives it back."""


class MigrateRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Move the store to another engine."""

    to: str


class RecoverRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Recover the cluster with this manager alone."""

    data_may_be_lost: bool
    """Confirms that data which only the lost managers had may be lost."""


class Review(msgspec.Struct, frozen=True):
    """What a quorum recovery has suspended, and what it has left in force."""

    rights: tuple[Right, ...]
    operators: tuple[str, ...]
    unlock_keys: tuple[str, ...]


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """One line of progress."""

    step: str = ""
    detail: str = ""
    done: bool = False
    review: Review | None = None


class State(StrEnum):
    """A manager's state, as `status`, health and the log name it."""

    EMPTY = "empty"
    LOCKED = "locked"
    STARTING = "starting"
    SERVING = "serving"
    MIGRATING = "migrating"
    RECOVERING = "recovering"
    FAILED = "failed"
