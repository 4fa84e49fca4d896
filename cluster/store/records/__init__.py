"""The typed records of the sealed store, one type per kind.

Every record is a frozen msgspec struct, encoded as a tagged msgpack map and sealed before it
reaches the engine. A record contains its `kind` and `id`; its generation (how often it was written)
is part of the envelope. A new field needs a default, so that older records still decode; a change
of meaning needs a new `FORMAT`.

Times are unix seconds (float).
"""

from strongroom.cluster.store.records.audit import (
    CHECKPOINT_ID,
    AuditCheckpointRecord,
    AuditEntry,
    AuditRecord,
    AuditStreamRecord,
    AuditSummaryRecord,
    RequestRecord,
    TrimmedHead,
    audit_stream,
    summary_id,
)
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    SIGN_ON_ID,
    WAITING_SIGN_ON_ID,
    AuthorityRecord,
    AuthorityStep,
    BackupStatus,
    ClusterRecord,
    FormerAuthorities,
    ManagerRecord,
    ManagerState,
    Outage,
    PendingJoin,
    RecoveryKeyRecord,
    RootKeyRecord,
    RootKeyRotation,
    RootKeyShare,
    RootKeyStep,
    SignOnRecord,
    UnlockKeyEntry,
)
from strongroom.cluster.store.records.codec import RECORD_TYPES, decode, decode_audit, encode
from strongroom.cluster.store.records.deliveries import (
    DeliveryRecord,
    HeldSpec,
    ReceiptRecord,
    RolloutKind,
    RolloutRecord,
    RolloutState,
    RolloutStepRecord,
    RolloutTarget,
    TargetState,
    delivery_records,
    receipt_id,
)
from strongroom.cluster.store.records.exposed_values import ExposedValueRecord
from strongroom.cluster.store.records.kinds import FORMAT, Kind, Record
from strongroom.cluster.store.records.members import (
    NOT_ADMITTED,
    Availability,
    DepartureRecord,
    EngineState,
    HeldStart,
    JoinTokenRecord,
    KeptName,
    Level,
    LostVersion,
    NameClaim,
    NameRecord,
    NodeRecord,
    NodeState,
    NodeStatusRecord,
    OperatorRecord,
    OperatorRole,
    Person,
    ProjectRecord,
    TakenIdToken,
    TeamRecord,
    TokenRole,
    name_id,
)
from strongroom.cluster.store.records.secrets import (
    ConfigRecord,
    HookCheck,
    OwedRevocation,
    QueuedRotation,
    Revoked,
    RotationRecord,
    RotationSchedule,
    RotationStep,
    SecretRecord,
    SecretValueRecord,
    SecretVersion,
    VersionedRecord,
    VersionState,
    value_id,
)
from strongroom.cluster.store.records.services import (
    ClaimState,
    EndedState,
    EndedTask,
    FailureAction,
    Health,
    LeaseLoss,
    MountedVersion,
    OnChange,
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskHistoryRecord,
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    TaskVolume,
    UpdatePolicy,
    inserted_reference,
    new_task,
    task_id,
)
from strongroom.cluster.store.records.signing import (
    ImageSignatureRecord,
    SigningKeyRecord,
    SigningPolicyRecord,
)
