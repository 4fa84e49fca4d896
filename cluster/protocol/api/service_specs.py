"""The API types for a service's spec: `ServiceDraft` in requests, `ServiceSpec` in responses.

To change a service, a client reads the spec, edits it and sends it back. So each field of
`ServiceSpec` is also a field of `ServiceDraft`.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.api.rollouts import FailureActionName, UpdatePolicy

MAX_REFERENCES: Final = 64
"""The maximum number of secrets and configs that one service refers to."""


class ReferenceDraft(Body):
    """An entry in a service's spec that delivers one secret or config as a file."""

    source: str
    target: str = ""
    """The file name; if empty, the name in `source` is used."""
    uid: int | None = None
    gid: int | None = None
    mode: int | str = "0440"
    """The file mode, as a number (288) or as octal text ("0440")."""
    version: int | str = "primary"
    """The version to deliver: a fixed version number, or "primary" to follow rotations."""
    on_lease_loss: Literal["keep", "wipe"] = "keep"
    lease_s: float | None = None
    """How many seconds a node keeps the file without reaching a manager.

    If null, the node's own lease duration applies.
    """
    previous: bool = False
    """Whether the service also gets the secret's previous version, while that is still valid.

    The previous version is in a second file. If `target` is `db`, that file is `db.previous`.
    """
    config: bool = False
    """True if `source` names a config, false if it names a secret."""


class OnChangeDraft(Body):
    """How the agent notifies a service of a changed file: a signal or a command."""

    signal: str = ""
    """The signal to send when a file changes, such as "HUP" or "USR1".

    It goes to the program that runs under `strongroom-agent exec`.
    """
    command: Sequence[str] = ()
    """The command to run when a file changes. It runs with the service's uid and gid."""
    timeout_s: float = 10.0


class UpdateDraft(Body):
    """How a rollout updates a service's tasks."""

    parallelism: int = 0
    """The number of tasks to update at a time; 0 updates all tasks at once."""
    delay_s: float = 0.0
    """The number of seconds to wait between updating one group of tasks and the next."""
    canary: int = 0
    """The number of tasks that are updated first, as a test, before all other tasks."""
    monitor_s: float = 0.0
    """How many seconds a task must stay healthy after its update to count as successful."""
    patience_s: float = 60.0
    """The timeout in seconds for a task to apply an update; the task then counts as failed."""
    on_failure: FailureActionName = "pause"


class HealthDraft(Body):
    """A service's health check. Exactly one of `command`, `url` and `process` must be set."""

    command: Sequence[str] = ()
    """The health check command, whose exit status 0 means healthy.

    It runs on the task's node with the service's uid and gid.
    """
    url: str = ""
    """The URL that the node fetches as a health check; a 2xx or 3xx status means healthy.

    It must be an http URL on a loopback address.
    """
    process: bool = False
    """If true, the task is healthy while the process that `exec` started is running."""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    replace_after_s: float = 0.0
    """The number of seconds after which an unhealthy task moves to another node.

    With 0, an unhealthy task is never moved.
    """


class ServiceDraft(Body):
    """A service's spec, as sent in a request to create or update the service.

    A spec from a response can be sent back unchanged as a `ServiceDraft`.
    """

    name: str = ""
    """The service's name, which may be omitted if it is in the request's path."""
    references: Sequence[ReferenceDraft] = ()
    constraints: Sequence[str] = ()
    placement_prefs: Sequence[str] = ()
    replicas: int | None = 1
    """The number of tasks to run. It may be null only if `global` is true."""
    global_: bool = False
    """Whether to run one task on every eligible node. If true, `replicas` is ignored."""
    uid: int | None = None
    """The uid that the service runs as.

    If omitted, a new service gets a unique uid, and an existing service keeps its uid.
    """
    gid: int | None = None
    """The gid that the service runs as.

    If omitted, a new service gets a gid equal to its uid, and an existing service keeps its gid.
    """
    account: str | None = None
    """The Unix account that the service runs as, which must already exist on the nodes.

    Only an admin may set this field. If omitted, the account is unchanged.
    """
    labels: Mapping[str, str] = {}
    on_change: OnChangeDraft | None = None
    update: UpdateDraft = UpdateDraft()
    health: HealthDraft | None = None
    certificate: bool = False
    """Whether the service gets `tls.crt`, `tls.key` and `ca.crt`."""
    logs: bool = False
    """Whether `service logs` shows this service's output. The program must run under `exec`."""


class Reference(TypedDict):
    """A service's entry for one secret or config, as shown in responses.

    `ReferenceDraft` documents the fields.
    """

    source: str
    target: str
    uid: int | None
    gid: int | None
    mode: str
    version: int | str
    on_lease_loss: str
    lease_s: float | None
    previous: bool
    config: bool


class OnChange(TypedDict):
    """The setting for how a service is notified of changed files, as shown in responses.

    `OnChangeDraft` documents the fields.
    """

    signal: str
    command: list[str]
    timeout_s: float


class Health(TypedDict):
    """A service's health check settings, as shown in responses.

    `HealthDraft` documents the fields.
    """

    command: list[str]
    url: str
    process: bool
    interval_s: float
    timeout_s: float
    retries: int
    replace_after_s: float


ServiceSpec = TypedDict(
    "ServiceSpec",
    {
        "references": list[Reference],
        "constraints": list[str],
        "placement_prefs": list[str],
        "replicas": int | None,
        "global": bool,
        "uid": int,
        "gid": int,
        "account": NotRequired[str],
        "labels": dict[str, str],
        "on_change": OnChange | None,
        "update": UpdatePolicy,
        "health": Health | None,
        "certificate": bool,
        "logs": bool,
    },
)
ServiceSpec.__doc__ = "A stored spec; the fields are those of `ServiceDraft`."
