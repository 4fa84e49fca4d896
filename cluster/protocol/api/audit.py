"""The audit log: its entries, its verification, signed checkpoints, and export files."""

from collections.abc import Iterator
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation

MAX_ENTRIES: Final = 1_000
"""The maximum number of audit entries on one page."""


class DeliveredObject(TypedDict):
    """A version that was sent to a node; `resource` is empty if its name is no longer known."""

    resource: str
    id: str
    version: int


class AuditDelivery(TypedDict):
    """What an entry records as sent to a node; `node` is empty if its name is no longer known."""

    node: str
    objects: list[DeliveredObject]


class AuditLogEntry(TypedDict):
    """An entry, for `count` equal requests; `position` is null in an export file."""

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


class AuditCheckpoint(TypedDict):
    """The time up to which entries are only in export files, and the newest of these files."""

    number: int
    at: str
    revision: int
    exported_by: str
    export: str


class AuditPosition(TypedDict):
    """A page of audit entries, with its position in the log.

    `next` is the cursor of the next page, or null at the end. Even an empty page may have a next
    page. `up_to` is the position of the newest entry.
    """

    entries: list[AuditLogEntry]
    next: int | None
    up_to: int


class AuditPage(AuditPosition):
    """A page of entries, and the checkpoint that precedes the entries in the store."""

    checkpoint: AuditCheckpoint | None


class ChainHead(TypedDict):
    """The last link of an audit chain."""

    chain: str
    last_link: int
    digest: str


class Contradiction(TypedDict):
    """A difference between the store and its audit log."""

    kind: str
    what: str


class ComparedCheckpoint(TypedDict):
    """The signed checkpoint of a comparison; `forgotten` are its chains that were deleted since."""

    at: str
    manager_id: str
    revision: str
    chains: int
    forgotten: list[str]
    former_authority: NotRequired[bool]


class AuditVerdict(TypedDict):
    """The result of a verification; `compared` is present if it had a signed checkpoint."""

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
    """A DSSE envelope; docs/reference/formats.md describes its payload."""

    payload: str
    payloadType: str
    signatures: list[CheckpointSignature]


class Archive(TypedDict):
    """An export file, `whole` or `broken`; `why` is the reason for the latter."""

    name: str
    verdict: str
    links: int
    number: int | None
    up_to: str | None
    follows: str
    why: str


class ArchiveList(TypedDict):
    """The export files of one manager, oldest first."""

    archives: list[Archive]
    whole: bool


class ArchiveEnd(TypedDict):
    """The line after the last entry of an export file."""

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
    """Recompute every audit chain from its checkpoint on, and compare all records with them."""


@operation("GET", "/v1/audit/checkpoint")
def sign_checkpoint() -> SignedCheckpoint:
    """Verify every audit chain and return a checkpoint of them, signed by this manager. Store it
    outside the cluster. The request is audited."""


@operation("POST", "/v1/audit/verification")
def verify_against_checkpoint(*, body: bytes) -> AuditVerdict:
    """Compare the audit log with the signed checkpoint in the body. The store must still have all
    that is in it."""


@operation("GET", "/admin/audit/archives", listener="admin")
def verify_archives() -> ArchiveList:
    """Verify this manager's audit export files and show the result for each."""


@operation("GET", "/admin/audit/archives/{name}", listener="admin")
def read_archive(name: str) -> Iterator[AuditLogEntry | ArchiveEnd]:
    """Show every entry in an export file, one per line."""
