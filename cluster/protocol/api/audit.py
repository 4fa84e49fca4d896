"""The audit log: its entries, its verification, signed checkpoints, and export files."""

from collections.abc import Iterator
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation

MAX_ENTRIES: Final = 1_000
"""The maximum number of audit entries on one page."""


class DeliveredObject(TypedDict):
    """A version of a secret or config that was sent to a node.

    `resource` is empty if the name of the secret or config is no longer known.
    """

    resource: str
    id: str
    version: int


class AuditDelivery(TypedDict):
    """The versions that were sent to a node, according to an audit log entry.

    `node` is empty if the node's name is no longer known.
    """

    node: str
    objects: list[DeliveredObject]


class AuditChange(TypedDict):
    """One changed setting of an object, such as `keep` of `secret/db`.

    A setting has the name of its flag, and values as users type them; null means "not set".
    docs/reference/formats.md#changes-in-the-audit-log lists the exceptions.
    """

    object: str
    setting: str
    old: str | None
    new: str | None


class AuditLogEntry(TypedDict):
    """One entry in the audit log.

    Similar refused requests can share an entry, and `count` says how many there were. `position`
    is the entry's place in the log, or null if the entry was read from an export file.

    Entries that were written in store format 8 or later have `changes` if they changed a setting,
    and `address` if the request came over the network. `node` is the name of the node whose id is
    in `caller` or `resource`, unless the entry has a `delivery`. A refusal can have a `reason`.
    """

    position: int | None
    at: str
    caller: str
    action: str
    resource: str
    allowed: bool
    count: int
    detail: str
    request_id: str
    chain: str
    link: int
    delivery: NotRequired[AuditDelivery]
    address: NotRequired[str]
    changes: NotRequired[list[AuditChange]]
    node: NotRequired[str]
    reason: NotRequired[str]
    objects: NotRequired[list[str]]
    """The existing objects of the refused requests. `secret/*` stands for secrets left out."""


class AuditCheckpoint(TypedDict):
    """The point up to which old audit entries were moved from the store to export files.

    `export` names the newest of these files. Despite the name, this is not a signed checkpoint.
    """

    number: int
    at: str
    revision: int
    exported_by: str
    export: str


class AuditPosition(TypedDict):
    """A page of audit entries, with its position in the log.

    To get the following page, send `next` as the query parameter `cursor`. Continue until `next` is
    null, even if a page is empty. `up_to` is the position of the newest entry.
    """

    entries: list[AuditLogEntry]
    next: int | None
    up_to: int


class AuditPage(AuditPosition):
    """A page of audit entries, and the point up to which older entries were moved to files."""

    checkpoint: AuditCheckpoint | None
    name_reused_at: NotRequired[str]
    """When the secret in the filter `resource` was created, if an earlier secret had its name.

    It is present on every page if the earlier secret's deliveries are still known, and otherwise
    on the page that covers its removal.
    """


class ChainHead(TypedDict):
    """The sequence number and digest of the last record in an audit chain."""

    chain: str
    last_link: int
    digest: str


class Contradiction(TypedDict):
    """A case in which the stored data does not match the history in the audit log."""

    kind: str
    what: str


class ComparedCheckpoint(TypedDict):
    """The signed checkpoint against which the audit log was verified.

    The log consists of several sequences of records, called chains. `forgotten` lists the chains
    that have been deleted from the store since the checkpoint.
    """

    at: str
    manager_id: str
    revision: str
    chains: int
    forgotten: list[str]
    former_authority: NotRequired[bool]


class AuditVerdict(TypedDict):
    """The result of verifying the audit log.

    `compared` is present only if the request included a signed checkpoint.
    """

    whole: bool
    revision: int
    links: int
    chains: list[ChainHead]
    records: int
    checkpoint: AuditCheckpoint | None
    wrong: list[Contradiction]
    compared: NotRequired[ComparedCheckpoint]


class CheckpointSignature(TypedDict):
    """A manager's signature and its certificate chain, in base64."""

    sig: str
    certificates: list[str]


class SignedCheckpoint(TypedDict):
    """A signed checkpoint of the audit log, in DSSE (Dead Simple Signing Envelope) format.

    docs/reference/formats.md describes the payload.
    """

    payload: str
    payloadType: str
    signatures: list[CheckpointSignature]


class Archive(TypedDict):
    """The result of verifying one archive: a file of old entries from the audit log.

    `verdict` is `whole` if the file is intact. Otherwise it is `broken`, and `why` gives the
    reason.
    """

    name: str
    verdict: str
    links: int
    number: int | None
    up_to: str | None
    follows: str
    why: str


class ArchiveList(TypedDict):
    """The verification results for one manager's audit log export files, oldest first."""

    archives: list[Archive]
    whole: bool


class ArchiveEnd(TypedDict):
    """The final line of a response that streams the entries of an audit log export file."""

    done: bool


@operation("GET", "/v1/audit")
def read_audit(
    *,
    order: Literal["oldest", "newest"] = "oldest",
    cursor: Annotated[int | None, Bounds(ge=0, le=2**62)] = None,
    limit: Annotated[int, Bounds(ge=1, le=MAX_ENTRIES)] = MAX_ENTRIES,
    since: str = "",
    until: str = "",
    caller: str = "",
    action: str = "",
    resource: str = "",
    request_id: str = "",
    refused: bool = False,
) -> AuditPage:
    """Show a page of the audit log, in commit order. The read is audited."""


@operation("GET", "/v1/audit/verification")
def verify_audit() -> AuditVerdict:
    """Verify the audit log, and check the store's records against it.

    The manager recomputes the digests of all audit records in the store. Older records that were
    moved to export files are not checked.
    """


@operation("GET", "/v1/audit/checkpoint")
def sign_checkpoint() -> SignedCheckpoint:
    """Verify the audit log, and return a checkpoint signed by this manager.

    Store the checkpoint outside the cluster. The request is audited.
    """


@operation("POST", "/v1/audit/verification")
def verify_against_checkpoint(*, body: bytes) -> AuditVerdict:
    """Compare the audit log with the signed checkpoint in the body.

    The audit log must still include everything that the checkpoint covers.
    """


@operation("GET", "/admin/audit/archives", listener="admin")
def verify_archives() -> ArchiveList:
    """Verify this manager's audit export files and show the result for each."""


@operation("GET", "/admin/audit/archives/{name}", listener="admin")
def read_archive(name: str) -> Iterator[AuditLogEntry | ArchiveEnd]:
    """Show every entry in an audit export file, one per line."""
