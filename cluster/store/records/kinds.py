"""The kinds of records, and their base class.

The store is like a database with one table for each kind of record, keyed by record id. A record's
encryption also authenticates its kind, so an attacker cannot pass a record off as a different kind.
"""

from enum import StrEnum
from typing import ClassVar, Self

import msgspec

FORMAT = 1
"""The fixed value of `ClusterRecord.format`. Upgrades increase `Keyring.format` instead."""
_REUSES_IDS = True


class Kind(StrEnum):
    """The kinds of records; each has its own keyspace."""

    reuses_ids: bool
    """Whether a new record of this kind may have the id of a removed record.

    If not, a record that reappears must be an old copy that somebody put back (see
    `store.history`).
    """

    def __new__(cls, name: str, reuses_ids: bool = False) -> Self:
        """Create an enum member from its stored name and its `reuses_ids` flag."""
        kind = str.__new__(cls, name)
        kind._value_ = name
        kind.reuses_ids = reuses_ids
        return kind

    CLUSTER = "cluster"
    AUTHORITY = "authority"
    MANAGER = "manager"
    NODE = "node"
    NODE_STATUS = "node-status", _REUSES_IDS
    OPERATOR = "operator", _REUSES_IDS
    JOIN_TOKEN = "join-token"  # noqa: S105  # a kind's name, no token
    SECRET = "secret"  # noqa: S105  # a kind's name
    SECRET_VALUE = "secret-value"  # noqa: S105  # a kind's name
    CONFIG = "config"
    SERVICE = "service"
    TASK = "task", _REUSES_IDS
    TASK_STATUS = "task-status", _REUSES_IDS
    TASK_HISTORY = "task-history"
    RECEIPT = "receipt", _REUSES_IDS
    DELIVERY = "delivery"
    ROLLOUT = "rollout"
    ROLLOUT_STEP = "rollout-step"
    ROTATION = "rotation"
    REQUEST = "request", _REUSES_IDS
    NAME = "name", _REUSES_IDS
    AUDIT_STREAM = "audit-stream"
    AUDIT_CHECKPOINT = "audit-checkpoint"
    AUDIT_SUMMARY = "audit-summary"
    RECOVERY_KEY = "recovery-key", _REUSES_IDS
    TEAM = "team", _REUSES_IDS
    ROOT_KEY = "root-key"
    SIGN_ON = "sign-on", _REUSES_IDS
    PROJECT = "project", _REUSES_IDS
    EXPOSED_VALUE = "exposed-value"
    SIGNING_KEY = "signing-key", _REUSES_IDS
    IMAGE_SIGNATURE = "image-signature", _REUSES_IDS
    SIGNING_POLICY = "signing-policy", _REUSES_IDS
    DEPARTURE = "departure"
    FAILED_LOGINS = "failed-logins", _REUSES_IDS
    HOOK = "hook", _REUSES_IDS


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of all records."""

    kind: ClassVar[Kind]
    id: str
