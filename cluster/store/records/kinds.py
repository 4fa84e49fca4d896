"""The base class, the kinds and the format of all records."""

from enum import StrEnum
from typing import ClassVar, TypeVar

import msgspec

FORMAT = 1
"""Version of the records' layout, stored in the cluster record."""


class Kind(StrEnum):
    """The kinds of records; each has its own keyspace."""

    CLUSTER = "cluster"
    AUTHORITY = "authority"
    MANAGER = "manager"
    NODE = "node"
    NODE_STATUS = "node-status"
    OPERATOR = "operator"
    JOIN_TOKEN = "join-token"  # noqa: S105  # a kind's name, no token
    SECRET = "secret"  # noqa: S105  # a kind's name
    SECRET_VALUE = "secret-value"  # noqa: S105  # a kind's name
    CONFIG = "config"
    SERVICE = "service"
    TASK = "task"
    TASK_STATUS = "task-status"
    TASK_HISTORY = "task-history"
    RECEIPT = "receipt"
    DELIVERY = "delivery"
    ROLLOUT = "rollout"
    ROLLOUT_STEP = "rollout-step"
    ROTATION = "rotation"
    REQUEST = "request"
    NAME = "name"
    AUDIT_STREAM = "audit-stream"
    AUDIT_CHECKPOINT = "audit-checkpoint"
    AUDIT_SUMMARY = "audit-summary"
    RECOVERY_KEY = "recovery-key"
    TEAM = "team"
    ROOT_KEY = "root-key"
    SIGN_ON = "sign-on"
    PROJECT = "project"
    EXPOSED_VALUE = "exposed-value"
    SIGNING_KEY = "signing-key"
    IMAGE_SIGNATURE = "image-signature"
    SIGNING_POLICY = "signing-policy"
    DEPARTURE = "departure"
    FAILED_LOGINS = "failed-logins"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of all records."""

    kind: ClassVar[Kind]
    id: str


R = TypeVar("R", bound=Record)
