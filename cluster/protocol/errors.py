"""All errors that clients can receive: one class tree, with one stable code for each class.

An error arises deep in a manager, crosses HTTP, and ends as a message and an exit code on another
machine. A script must be able to tell what happened without parsing a sentence. So each class has a
`code` that never changes, an HTTP `status`, and `retryable`, which says whether repeating the
request may help. Other modules raise these without knowing about HTTP. `cluster.api.error_map` and
`cluster.client.output` translate them by those fields, and `error_of` rebuilds the error in a
client.

A message is lower case without a full stop, names the cause and what to do next, and never contains
a secret's value.
"""

from typing import ClassVar, TypeVar

E = TypeVar("E", bound=BaseException)

REVERTED_PAGE = "docs/how-to/disasters.md#a-manager-was-reverted"
OLDER_STORE_ADVICE = f"if a manager was reverted to a snapshot, see {REVERTED_PAGE}"


class ClusterError(Exception):
    """The root of the tree; never raised itself."""

    code: ClassVar[str] = "cluster_error"
    status: ClassVar[int] = 500
    retryable: ClassVar[bool] = False
    default_message: ClassVar[str] = "the request failed; see the manager's log"

    def __init__(self, message: str | None = None) -> None:
        super().__init__(message or self.default_message)

    @property
    def message(self) -> str:
        """What went wrong and what to do next."""
        return str(self.args[0])


class InvalidRequest(ClusterError):
    """The request can never succeed as it is."""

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
    """A reference is not usable (unknown secret or config, bad target, overlapping targets)."""

    code = "invalid_reference"
    default_message = "the reference is not valid; check its name, version and target"


class PayloadTooLarge(InvalidRequest):
    """A body or value is larger than its limit."""

    code = "payload_too_large"
    status = 413
    default_message = "the value is too large; a value has at most 511,999 bytes"


class MalformedJoinToken(InvalidRequest):
    """The text is not a join token."""

    code = "malformed_join_token"
    default_message = "this is not a join token; copy the whole token, which starts with SRTKN-1-"


class MalformedMessage(InvalidRequest):
    """A wire message cannot be decoded."""

    code = "malformed_message"
    default_message = "the message cannot be decoded; check that the versions of both sides match"


class MalformedSigningKey(InvalidRequest):
    """The text is not a public key that may sign images."""

    code = "malformed_signing_key"
    default_message = "this is not a public key; give cosign.pub, or the .pub file of an SSH key"


class MalformedSignature(InvalidRequest):
    """The document is not a signature of an image, or was changed after signing."""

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
    """A transaction is over the engine's limits."""

    code = "transaction_too_large"
    default_message = "the change is too large for one transaction; split it into several requests"


class Unauthenticated(ClusterError):
    """The caller has no accepted certificate."""

    code = "unauthenticated"
    status = 401
    default_message = (
        "the certificate is missing or not accepted (expired, revoked or of another cluster); "
        "run `strongroom operator enrol` or `operator login`, or join the node again"
    )


class PermissionDenied(ClusterError):
    """Not allowed. Agents get the same response for "not yours" and "not there"."""

    code = "permission_denied"
    status = 403
    default_message = (
        "not permitted, or there is no such object; check the name and your permissions"
    )


class TokenRefused(PermissionDenied):
    """A join token does not admit this caller. The message is the same for every reason."""

    code = "token_refused"
    default_message = (
        "the join token is not accepted; create a new one with `strongroom token create`, or for "
        "an operator with `strongroom operator add`"
    )


class Evicted(PermissionDenied):
    """The node was removed; its agent wipes its files."""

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
    """The path exists, but not for this HTTP method."""

    code = "method_not_allowed"
    status = 405
    default_message = "this path does not take that method; see /openapi.json"


class SecretNotFound(NotFound):
    """No secret of that name."""

    code = "secret_not_found"
    default_message = "there is no such secret; see `strongroom secret ls`"


class ConfigNotFound(NotFound):
    """No config of that name or id."""

    code = "config_not_found"
    default_message = "there is no such config; see `strongroom config ls`"


class VersionNotFound(NotFound):
    """The secret has no such version."""

    code = "version_not_found"
    default_message = "the secret has no such version; see `strongroom secret versions`"


class ServiceNotFound(NotFound):
    """No service of that name."""

    code = "service_not_found"
    default_message = "there is no such service; see `strongroom service ls`"


class NodeNotFound(NotFound):
    """No node of that name or id."""

    code = "node_not_found"
    default_message = "there is no such node; see `strongroom node ls`"


class HistoryGone(NotFound):
    """Events that old are no longer stored: list the objects, and follow from that revision."""

    code = "history_gone"
    status = 410
    default_message = (
        "events that old are no longer stored; list the objects and follow the events from now on"
    )


class Conflict(ClusterError):
    """The present state does not allow the request."""

    code = "conflict"
    status = 409
    default_message = "the present state does not allow this; check the object and try again"


class AlreadyExists(Conflict):
    """The name is taken."""

    code = "already_exists"
    default_message = "the name is taken; choose another"

    def __init__(self, message: str | None = None, *, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision
        """Revision of the existing record, if the store found one; else 0."""


class StaleVersion(Conflict):
    """The record was changed since it was read."""

    code = "stale_version"
    default_message = "the object was changed since you read it; read it again and retry"

    def __init__(self, message: str | None = None, *, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision
        """The revision from which a view shows the conflicting change; 0 if not from the store."""


class SecretInUse(Conflict):
    """Something still refers to the secret."""

    code = "secret_in_use"
    default_message = "the secret is in use; see `strongroom secret inspect`"


class ConfigInUse(Conflict):
    """Something still refers to the config."""

    code = "config_in_use"
    default_message = "the config is in use; see `strongroom config inspect`"


class QuotaReached(Conflict):
    """A project has no room for what the request adds."""

    code = "quota_reached"
    default_message = "the project's limit is reached; see `strongroom project ls`"


class RequestIdReused(Conflict):
    """A request id was used before by another caller or with another body."""

    code = "request_id_reused"
    default_message = "this request id was used for another request; send a new id"


class WrongEngine(Conflict):
    """The engine in use cannot do this."""

    code = "wrong_engine"
    default_message = (
        "the cluster's storage engine does not support this; see `strongroom store migrate`"
    )


class MountRefused(Conflict):
    """A directory is not proven to keep secrets in memory only; the agent writes nothing there."""

    code = "mount_refused"
    default_message = "the mount is not safe for secrets; run `strongroom-agent doctor`"


class TooManyRequests(ClusterError):
    """The caller has reached a limit."""

    code = "too_many_requests"
    status = 429
    retryable = True
    default_message = "too many requests; wait and try again"


class Unavailable(ClusterError):
    """The request may succeed later or on another manager."""

    code = "unavailable"
    status = 503
    retryable = True
    default_message = "the manager cannot answer now; try again, or use another manager"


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
    """The write may or may not have happened."""

    code = "outcome_unknown"
    default_message = (
        "the change may or may not be done; repeat the request with the same request id to find out"
    )


class HookFailed(Unavailable):
    """A hook cannot be used, or failed."""

    code = "hook_failed"
    default_message = "the hook failed; run `strongroom hook ls` and see the manager's log"


class SessionExpired(Unavailable):
    """The agent's session ended; it opens a new one."""

    code = "session_expired"
    default_message = "the agent's session ended; try again when the agent has reconnected"


class StorageFull(Unavailable):
    """The engine refuses writes because its quota or disk is full."""

    code = "storage_full"
    default_message = (
        "the storage engine is full; if a manager's disk is full, free space there, and otherwise "
        "run `strongroom store recover-space` on each manager"
    )


class Compacted(Unavailable):
    """The history before a revision was compacted: list again."""

    code = "compacted"
    default_message = "the requested history was compacted; list again"

    def __init__(self, revision: int) -> None:
        super().__init__(f"the history before revision {revision} was compacted; list again")
        self.revision = revision


class IntegrityError(ClusterError):
    """Stored data is not what was written. Callers stop: they never retry and never skip it."""

    code = "integrity_error"
    default_message = "stored data failed its integrity check; see docs/how-to/audit.md#integrity"


class OpenFailed(IntegrityError):
    """Authenticated decryption failed. The message is the same for every reason."""

    code = "open_failed"
    default_message = "a sealed record cannot be opened; see docs/how-to/audit.md#integrity"


class StoreRolledBack(IntegrityError):
    """A record or a revision is older than before."""

    code = "store_rolled_back"
    default_message = (
        "a stored record is older than one already seen; see docs/how-to/audit.md#integrity"
    )


class AuditChainBroken(IntegrityError):
    """The audit chain does not verify."""

    code = "audit_chain_broken"
    default_message = "the audit chain does not verify; see docs/how-to/audit.md#integrity"


class InternalFailure(ClusterError):
    """An unexpected error in the manager; its log names the file and line."""

    code = "internal"
    default_message = "the manager had an unexpected error; see `request.failed` in its log"


class InvariantViolation(RuntimeError):
    """The process reached a state that must be impossible: a bug. The process ends."""


def error_of(code: object, message: object) -> ClusterError | None:
    """Return the error for a response's `code` and `message`, or None for an unknown code."""
    kinds: list[type[ClusterError]] = list(ClusterError.__subclasses__())
    while kinds:
        kind = kinds.pop()
        if kind.code == code:
            text = message if isinstance(message, str) and message else kind.default_message
            # Skips the class's constructor: some need arguments that only the manager has.
            return kind.__new__(kind, text)
        kinds.extend(kind.__subclasses__())
    return None


def first_error(group: BaseExceptionGroup[E]) -> E:
    """Return the first error of a group, also from groups in it: task groups nest them."""
    first = group.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first
