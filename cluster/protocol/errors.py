"""The exception hierarchy for all errors that clients can receive.

A script must be able to tell what happened without parsing a message. So each class has:

- `code`, a name that never changes
- `status`, the HTTP status
- `retryable`, which says whether repeating the request may help

Where one code covers cases that a caller must tell apart, the error also has a `reason`.

Modules raise these exceptions without knowing about HTTP. In the manager, `cluster.api.error_map`
turns an exception into an HTTP response. In the client, `error_of` rebuilds the exception, and
`cluster.client.output` chooses the exit code.

An error message is in lower case and has no full stop. It names the cause and what to do next. It
never contains a secret's value.
"""

from enum import StrEnum
from typing import ClassVar, Final, TypeVar

E = TypeVar("E", bound=BaseException)

REVERTED_PAGE = "docs/how-to/disasters.md#a-manager-was-reverted"
OLDER_STORE_ADVICE = f"if a manager was reverted to a snapshot, see {REVERTED_PAGE}"


class Reason(StrEnum):
    """Which case of its code an error is. A name never changes, but a release may add one."""

    NO_SUCH_PATH = "no_such_path"
    """`not_found`: the manager lacks the operation, probably because its release is older."""
    OLDER_STORE = "older_store"
    """`unavailable`: the manager's store is older than one that the client has seen."""
    HANDSHAKE_REFUSED = "handshake_refused"
    """`unauthenticated`: no manager accepted the client's certificate in the TLS handshake."""
    UNREADABLE_KEYRING = "unreadable_keyring"
    """`open_failed`: the unlock key is right, but does not lead to the store's keyring."""
    CORRUPT_FILE = "corrupt_file"
    """`integrity_error`: SQLite's file is damaged, which no restart repairs."""
    NEWER_FORMAT = "newer_format"
    """`open_failed`: a later release wrote the store."""
    SIGNING_POLICY = "signing_policy"
    """`permission_denied`: the service's files go only to containers with a signed image."""
    NOT_PLACED = "not_placed"
    """`service_not_found`: an agent is in session, and has no such service."""
    NOT_ADMITTED = "not_admitted"
    """`unauthenticated` or `permission_denied`: a node needs `node admit` or a trust token."""
    MISCONFIGURED = "misconfigured"
    """`unavailable`: a server's name, certificate or protocol is wrong, so waiting cannot help."""
    INVALID_REPLICAS = "invalid_replicas"
    """`invalid_request`: a service's number of replicas is out of range."""
    INVALID_CONSTRAINT = "invalid_constraint"
    """`invalid_request`: a constraint cannot be parsed, or there are too many."""
    INVALID_MODE = "invalid_mode"
    """`invalid_reference`: a file's mode cannot be parsed, or lets others write."""
    TARGET_TAKEN = "target_taken"
    """`invalid_reference`: another file of the service has that name."""
    UNUSABLE_SOURCE = "unusable_source"
    """`invalid_reference`: the secret or config does not exist, or the caller may not use it."""
    TEMPLATE_INCOMPLETE = "template_incomplete"
    """`invalid_reference`: a template inserts a secret or config that the service lacks."""
    SERVICES_LOSE_ACCESS = "services_lose_access"
    """`conflict`: services would keep what their operators may not use; see `keep_services`."""


_REASONS_BY_BEGINNING: Final = {
    "there is no such path": Reason.NO_SUCH_PATH,
    "this manager's store has not reached that revision": Reason.OLDER_STORE,
    "this manager's store has an older incarnation": Reason.OLDER_STORE,
}
"""The managers of 0.9.0 send no reason, so `error_of` derives it from their messages."""


class ClusterError(Exception):
    """The base class of all errors that clients can receive. Only subclasses are raised."""

    code: ClassVar[str] = "cluster_error"
    status: ClassVar[int] = 500
    retryable: ClassVar[bool] = False
    default_message: ClassVar[str] = "the request failed; see the manager's log"
    reason: Reason | None = None
    audit_detail = ""
    """If set, this error hides a denial of rights. The audit log records it, with this detail."""
    audit_objects: tuple[tuple[str, str], ...] = ()
    """The kind and name of each object that was denied. `audit_detail` names the first."""
    request_note = ""
    """Set by a client to the one among the error's notes that has the request's id."""
    answers_only_attempt = False
    """Set by a client if no earlier attempt of the refused request may still take effect."""

    def __init__(self, message: str | None = None, *, reason: Reason | None = None) -> None:
        super().__init__(message or self.default_message)
        self.reason = reason

    @property
    def message(self) -> str:
        """The error message, which says what went wrong and what to do next."""
        return str(self.args[0])

    @property
    def problem(self) -> str:
        """The message without its advice, which follows the first semicolon. For display only."""
        return self.message.partition(";")[0]

    def to_json(self) -> dict[str, object]:
        """Return the fields by which a client rebuilds the error. A missing reason is left out."""
        reason = {"reason": self.reason.value} if self.reason else {}
        return {"code": self.code, "message": self.message, "retryable": self.retryable, **reason}


class InvalidRequest(ClusterError):
    """The request is invalid, so retrying it unchanged cannot succeed."""

    code = "invalid_request"
    status = 400
    default_message = "the request is not valid; compare it with docs/reference/api.md"


class InvalidName(InvalidRequest):
    """A name breaks the naming rules."""

    code = "invalid_name"
    default_message = (
        "the name is not valid; use 1 to 64 ASCII letters, digits, '-', '_' and '.', "
        "with a letter or digit at both ends"
    )


class InvalidReference(InvalidRequest):
    """A service's entry for a secret or config is invalid.

    For example, the secret does not exist, or two entries have the same file name.
    """

    code = "invalid_reference"
    default_message = "the reference is not valid; check its name, version and target"


class PayloadTooLarge(InvalidRequest):
    """An HTTP body or a secret's value exceeds its size limit."""

    code = "payload_too_large"
    status = 413
    default_message = "the value is too large; a value has at most 511,999 bytes"


class MalformedJoinToken(InvalidRequest):
    """The text that was given as a join token does not have a join token's format."""

    code = "malformed_join_token"
    default_message = "this is not a join token; copy the whole token, which starts with SRTKN-1-"


class MalformedMessage(InvalidRequest):
    """A wire message cannot be decoded."""

    code = "malformed_message"
    default_message = "the message cannot be decoded; check that the versions of both sides match"


class MalformedSigningKey(InvalidRequest):
    """The text that was given as an image signing key is not a supported public key."""

    code = "malformed_signing_key"
    default_message = "this is not a public key; give cosign.pub, or the .pub file of an SSH key"


class MalformedSignature(InvalidRequest):
    """A submitted image signature cannot be parsed, or was altered after signing."""

    code = "malformed_signature"
    default_message = (
        "this is not a signature of an image; give a bundle of cosign 3, or use "
        "`strongroom image sign`"
    )


class ForeignSignature(InvalidRequest):
    """The signature of an image was made with a key that the caller has not registered."""

    code = "foreign_signature"
    default_message = (
        "the signature was not made with one of your signing keys; register the public key with "
        "`strongroom operator signing-key add`"
    )


class TransactionTooLarge(InvalidRequest):
    """A transaction exceeds the storage engine's size limits."""

    code = "transaction_too_large"
    default_message = "the change is too large for one transaction; split it into several requests"


class Unauthenticated(ClusterError):
    """The client presented no certificate, or a certificate that the manager does not accept."""

    code = "unauthenticated"
    status = 401
    default_message = (
        "the certificate is missing or not accepted (expired, revoked or of another cluster); ask "
        "an admin for a new token, or with sign-on repeat `operator login`; see "
        "docs/how-to/troubleshoot.md#a-certificate-is-refused"
    )


class PermissionDenied(ClusterError):
    """The client is not allowed to perform the request.

    An agent also gets this error for an object that does not exist, so that it cannot learn which
    objects exist.
    """

    code = "permission_denied"
    status = 403
    default_message = (
        "not permitted, or there is no such object; check the name and your permissions"
    )


class TokenRefused(PermissionDenied):
    """A join token was rejected. The error message deliberately does not reveal why."""

    code = "token_refused"
    default_message = (
        "the join token is not accepted; create a new one with `strongroom token create`, or for "
        "an operator with `strongroom operator add`"
    )


class Evicted(PermissionDenied):
    """The node was removed from the cluster. On this error, the agent wipes all secret files."""

    code = "evicted"
    default_message = (
        "this node was removed from the cluster; to use it again, delete the agent's data "
        "directory and join with a new token"
    )


class NotFound(ClusterError):
    """The requested object does not exist."""

    code = "not_found"
    status = 404
    default_message = "there is no such object; check its name or id"


class MethodNotAllowed(NotFound):
    """The URL path exists, but does not support the request's HTTP method."""

    code = "method_not_allowed"
    status = 405
    default_message = "this path does not take that method; see /openapi.json"


class SecretNotFound(NotFound):
    """No secret has the requested name."""

    code = "secret_not_found"
    default_message = "there is no such secret; see `strongroom secret ls`"


class ConfigNotFound(NotFound):
    """No config has the requested name or id."""

    code = "config_not_found"
    default_message = "there is no such config; see `strongroom config ls`"


class VersionNotFound(NotFound):
    """The secret has no version with the requested number."""

    code = "version_not_found"
    default_message = "the secret has no such version; see `strongroom secret versions`"


class ServiceNotFound(NotFound):
    """No service has the requested name."""

    code = "service_not_found"
    default_message = "there is no such service; see `strongroom service ls`"


class NodeNotFound(NotFound):
    """No node has the requested name or id."""

    code = "node_not_found"
    default_message = "there is no such node; see `strongroom node ls`"


class HistoryGone(NotFound):
    """The requested events are so old that they are no longer stored.

    The client should list the current objects, and then follow the events from that list's
    revision.
    """

    code = "history_gone"
    status = 410
    default_message = (
        "events that old are no longer stored; list the objects and follow the events from now on"
    )


class Conflict(ClusterError):
    """The request conflicts with the cluster's current state."""

    code = "conflict"
    status = 409
    default_message = "the present state does not allow this; check the object and try again"


class AlreadyExists(Conflict):
    """An object with the requested name already exists."""

    code = "already_exists"
    default_message = "the name is taken; choose another"

    def __init__(self, message: str | None = None, *, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision
        """The revision of the record that already exists, or 0 if it is unknown."""


class StaleVersion(Conflict):
    """A write was refused because the record has changed since the writer read it."""

    code = "stale_version"
    default_message = "the object was changed since you read it; read it again and retry"

    def __init__(self, message: str | None = None, *, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision
        """The store revision at which the conflicting change is visible, or 0 if unknown."""


class SecretInUse(Conflict):
    """The secret cannot be removed, because another object, such as a service, refers to it."""

    code = "secret_in_use"
    default_message = "the secret is in use; see `strongroom secret inspect`"


class ConfigInUse(Conflict):
    """The config cannot be removed, because another object, such as a service, refers to it."""

    code = "config_in_use"
    default_message = "the config is in use; see `strongroom config inspect`"


class QuotaReached(Conflict):
    """The request would exceed a project's quota."""

    code = "quota_reached"
    default_message = "the project's limit is reached; see `strongroom project ls`"


class RequestIdReused(Conflict):
    """A request id was used before by another caller or with another body."""

    code = "request_id_reused"
    default_message = "this request id was used for another request; send a new id"


class WrongEngine(Conflict):
    """The cluster's storage engine does not support the requested operation."""

    code = "wrong_engine"
    default_message = (
        "the cluster's storage engine does not support this; see `strongroom store migrate`"
    )


class MountRefused(Conflict):
    """The agent refuses to write secrets to a directory, because they could reach a disk."""

    code = "mount_refused"
    default_message = "the mount is not safe for secrets; run `strongroom-agent doctor`"


class TooManyRequests(ClusterError):
    """The client has exceeded a limit on requests, and should try again later."""

    code = "too_many_requests"
    status = 429
    retryable = True
    default_message = "too many requests; wait and try again"


class Unavailable(ClusterError):
    """A temporary failure: the request may succeed later or on another manager."""

    code = "unavailable"
    status = 503
    retryable = True
    default_message = "the manager cannot answer now; try again, or use another manager"


class Unreachable(Unavailable):
    """This process could open no connection. A client gets it as a plain `unavailable`."""

    def __init__(
        self, causes: str, advice: str, *, is_untrusted: bool = False, is_out_of_time: bool = False
    ) -> None:
        self.summary = f"no manager answers ({causes})"
        super().__init__(f"{self.summary}; {advice}")
        self.causes = causes
        """What happened at each address."""
        self.is_untrusted = is_untrusted
        """Whether a server responded with a certificate that does not verify."""
        self.is_out_of_time = is_out_of_time
        """Whether a manager's certificate was refused for its dates, as under a wrong clock."""


class NoQuorum(Unavailable):
    """No majority of managers can be reached."""

    code = "no_quorum"
    default_message = (
        "no majority of managers is reachable; run `strongroom status`, then start or unlock the "
        "missing managers"
    )


class Locked(Unavailable):
    """The manager has not been unlocked since it started."""

    code = "locked"
    default_message = "the manager is locked; run `strongroom unlock` on it"


class OutcomeUnknown(Unavailable):
    """A write was sent but not confirmed, so it may or may not have been applied."""

    code = "outcome_unknown"
    default_message = (
        "the change may or may not be done; repeat the request with the same request id to find out"
    )


class HookFailed(Unavailable):
    """A hook cannot be used, or failed."""

    code = "hook_failed"
    default_message = "the hook failed; run `strongroom hook ls` and see the manager's log"


class SessionExpired(Unavailable):
    """An agent's session with a manager has ended, and the agent must reconnect."""

    code = "session_expired"
    default_message = "the agent's session ended; try again when the agent has reconnected"


class StorageFull(Unavailable):
    """The storage engine refuses writes because its quota is reached or its disk is full."""

    code = "storage_full"
    default_message = (
        "the storage engine is full; if a manager's disk is full, free space there, and otherwise "
        "run `strongroom store recover-space` on each manager"
    )


class Compacted(Unavailable):
    """The storage engine has discarded its history of changes before `revision`.

    A reader that needed those changes must list the current records again.
    """

    code = "compacted"
    default_message = "the requested history was compacted; list again"

    def __init__(self, revision: int) -> None:
        super().__init__(f"the history before revision {revision} was compacted; list again")
        self.revision = revision


class IntegrityError(ClusterError):
    """Stored data was corrupted or tampered with.

    Code that gets this error must stop. It must not retry or skip the damaged data.
    """

    code = "integrity_error"
    default_message = "stored data failed its integrity check; see docs/how-to/audit.md#integrity"


class OpenFailed(IntegrityError):
    """Authenticated decryption failed. The error message deliberately does not reveal why."""

    code = "open_failed"
    default_message = "a sealed record cannot be opened; see docs/how-to/audit.md#integrity"


class StoreRolledBack(IntegrityError):
    """The store returned older data than it had returned before: it went back in time."""

    code = "store_rolled_back"
    default_message = (
        "a stored record is older than one already seen; see docs/how-to/audit.md#integrity"
    )


class AuditChainBroken(IntegrityError):
    """A chain of audit log entries failed its integrity check."""

    code = "audit_chain_broken"
    default_message = "the audit chain does not verify; see docs/how-to/audit.md#integrity"


class InternalFailure(ClusterError):
    """An unexpected exception in a manager. The manager's log has the source file and line."""

    code = "internal"
    default_message = "the manager had an unexpected error; see `request.failed` in its log"


class InvariantViolation(RuntimeError):
    """A bug has led to a state that should be impossible. This exception ends the process."""


def error_of(code: object, message: object, reason: object = None) -> ClusterError | None:
    """Return the error for a response's fields, or None for an unknown code.

    An unknown reason is dropped, so the caller treats the error by its code alone.
    """
    kinds: list[type[ClusterError]] = list(ClusterError.__subclasses__())
    while kinds:
        kind = kinds.pop()
        if kind.code == code:
            text = message if isinstance(message, str) and message else kind.default_message
            # Skips the class's constructor: some need arguments that only the manager has.
            error = kind.__new__(kind, text)
            error.reason = _read_reason(reason, text)
            return error
        kinds.extend(kind.__subclasses__())
    return None


def _read_reason(reason: object, message: str) -> Reason | None:
    if reason is not None:
        return next((known for known in Reason if known == reason), None)
    old = _REASONS_BY_BEGINNING.items()
    return next((known for beginning, known in old if message.startswith(beginning)), None)


def first_error(group: BaseExceptionGroup[E]) -> E:
    """Return the first exception in `group`, descending into nested exception groups."""
    first = group.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first
