"""The codes for the problems that `strongroom status` reports, stable across releases."""

from enum import StrEnum, auto
from typing import Final


class Code(StrEnum):
    """A type of problem that `strongroom status` reports.

    If many objects have the same problem, the report names a few, and adds an entry that counts the
    rest. That entry has the same code.
    """

    # Managers and their store.
    STORE_UNWRITABLE = auto()
    WRITES_SLOW = auto()
    NO_MAJORITY = auto()
    DATA_DAMAGED = auto()
    WORK_SUSPENDED = auto()
    MANAGER_DOWN = auto()
    MANAGER_TOO_OLD = auto()
    MANAGER_MOVED = auto()
    MANAGER_BEING_REMOVED = auto()
    TOO_FEW_MANAGERS = auto()
    CLOCK_DIFFERS = auto()
    ENGINE_ALARM = auto()
    ENGINE_NEARLY_FULL = auto()
    ETCD_STALE_READS = auto()
    ETCD_UNTESTED = auto()
    ETCD_UPGRADE_UNFINISHED = auto()
    # Keys and backups.
    UNLOCK_KEY_ON_DISK = auto()
    UNLOCK_KEY_INVALID = auto()
    AUTHORITY_BEING_REPLACED = auto()
    ROOT_AUTHORITY_ENDING = auto()
    ROOT_KEY_BEING_REPLACED = auto()
    BACKUP_FAILED = auto()
    BACKUP_OVERDUE = auto()
    BACKUP_DUE = auto()
    # After a restore.
    LATER_INCARNATION = auto()
    NODE_AHEAD_OF_STORE = auto()
    NODE_AWAITS_ADMISSION = auto()
    NODE_BLOCKED_BY_LOST_VERSIONS = auto()
    LOST_VERSION_HELD = auto()
    LOST_VERSION_DROPPED = auto()
    LOST_VERSION_UNREVOKED = auto()
    PASSWORD_MAY_BE_REVOKED = auto()
    ROTATIONS_PAUSED = auto()
    RIGHTS_AWAIT_ADMISSION = auto()
    # Nodes.
    NODE_DOWN = auto()
    NODE_AGENT_TOO_OLD = auto()
    NODE_ACKNOWLEDGES_NOTHING = auto()
    NODE_CLONED = auto()
    NODE_MOUNTS_WEAK = auto()
    NODE_CANNOT_START_CONTAINERS = auto()
    # Secrets.
    SECRET_EXPOSED = auto()
    VERSION_EXPIRING = auto()
    VERSION_EXPIRED = auto()
    ROTATION_FAILED = auto()
    ROTATION_QUEUED = auto()
    ROTATION_OVERDUE = auto()
    SCHEDULE_SUSPENDED = auto()
    REVOCATION_OWED = auto()
    OTHER_PASSWORDS_ACCEPTED = auto()
    HOOK_PASSWORD_ON_DISK = auto()
    HOOK_WAITS = auto()
    PRIMARY_REVOKED = auto()
    PINNED_VERSION_REVOKED = auto()
    PINNED_VERSION_LEAKED = auto()
    # Services.
    SERVICE_FAILING = auto()
    SERVICE_LACKS_TASKS = auto()
    SERVICE_IDS_OUT_OF_RANGE = auto()
    NOTIFICATION_FAILED = auto()
    PROGRAM_OUTDATED = auto()
    PROGRAM_NOT_RUN = auto()
    PROGRAM_WITHOUT_FILES = auto()
    FILES_WITHOUT_TASK = auto()
    TMPFS_TOO_SMALL = auto()
    CERTIFICATE_INVALID = auto()
    CONTAINER_HELD = auto()
    CONTAINER_RESTARTS_AT_RENEWAL = auto()
    ROLLOUT_PAUSED = auto()
    # People and signed images.
    OPERATOR_LEFTOVER = auto()
    DIRECTORY_CHECK_FAILED = auto()
    DIRECTORY_UNCLEAR = auto()
    DIRECTORY_ENDED_ACCESS = auto()
    GROUP_UNMATCHED = auto()
    SIGNER_LEFT = auto()
    SIGNING_POLICY_ADMITS_NOTHING = auto()
    SIGNING_POLICY_UNCONFIRMED = auto()
    SIGNING_POLICY_LOST = auto()


FAILED_CHANGE: Final = "failed_change"
"""The code of a cause that is a rotation or an update. It may have no finding of its own."""

MAY_BEGIN_WITH_NAME: Final = frozenset(
    {
        Code.ETCD_STALE_READS,
        Code.ETCD_UNTESTED,
        Code.ETCD_UPGRADE_UNFINISHED,
        Code.UNLOCK_KEY_ON_DISK,
        Code.LATER_INCARNATION,
        Code.CONTAINER_HELD,
        Code.PROGRAM_WITHOUT_FILES,
        Code.DIRECTORY_CHECK_FAILED,
        Code.DIRECTORY_UNCLEAR,
    }
)
"""The codes of the status messages whose first letter must not be capitalised.

These messages may begin with a case-sensitive name, such as the manager name `m1`.
"""
