"""The spec of a service: as a request body, and as responses show it.

A client changes a service by sending back the spec that it read. So each field of `ServiceSpec` is
also a field of `ServiceDraft`, and a field that released managers refuse is shown only if it is
set.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.api.rollouts import FailureActionName, UpdatePolicy

MAX_REFERENCES: Final = 64
"""The maximum number of secrets and configs that one service refers to."""


class ReferenceDraft(Body):
    """A reference of a service to a secret or config."""

    source: str
    target: str = ""
    """The file name; if empty, the name in `source` is used."""
    uid: int | None = None
    gid: int | None = None
    mode: int | str = "0440"
    """The file mode, as a number (288) or as octal text ("0440")."""
    version: int | str = "primary"
    """"primary", which follows rotations, or a version's number."""
    on_lease_loss: Literal["keep", "wipe"] = "keep"
    lease_s: float | None = None
    """How long the file stays without a renewed lease; null: the node's lease."""
    previous: bool = False
    """Whether `TARGET.previous` holds the previous version while that is active."""
    config: bool = False
    """Whether `source` is a config's name."""


class OnChangeDraft(Body):
    """How the agent notifies a service of a changed file: a signal or a command."""

    signal: str = ""
    """The signal, such as "HUP" or "USR1", to send to the process that `exec` started."""
    command: Sequence[str] = ()
    """The command to run, with the service's uid and gid."""
    timeout_s: float = 10.0


class UpdateDraft(Body):
    """How a rollout updates a service's tasks."""

    parallelism: int = 0
    """Tasks changed at once; 0: all."""
    delay_s: float = 0.0
    """Pause between two groups."""
    canary: int = 0
    """Number of tasks that get the change first."""
    monitor_s: float = 0.0
    """How long a task must stay healthy after the change."""
    patience_s: float = 60.0
    """How long a task may take to apply the change before it counts as failed."""
    on_failure: FailureActionName = "pause"


class HealthDraft(Body):
    """The health check of a service: exactly one of `command`, `url` and `process`."""

    command: Sequence[str] = ()
    """Runs on the node with the service's uid and gid; exit status 0 means healthy."""
    url: str = ""
    """Fetched on the node, http on loopback only; 2xx and 3xx mean healthy."""
    process: bool = False
    """Whether the process started by `exec` is running."""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    replace_after_s: float = 0.0
    """How long a task may be unhealthy before it moves to another node; 0: no limit."""


class ServiceDraft(Body):
    """A service as an operator describes it. The spec that the API shows is one too."""

    name: str = ""
    """The service's name, which may be omitted if it is in the request's path."""
    references: Sequence[ReferenceDraft] = ()
    constraints: Sequence[str] = ()
    placement_prefs: Sequence[str] = ()
    replicas: int | None = 1
    """The number of tasks; null only if the service is global."""
    global_: bool = False
    """One task on every node that fits; `replicas` is ignored."""
    uid: int | None = None
    """The service's uid; if omitted, a new service gets a unique uid and an existing uid stays."""
    gid: int | None = None
    """The service's gid; if omitted, a new service uses its uid and an existing gid stays."""
    account: str | None = None
    """An existing account of the nodes to run as; only an admin may set it. Omitted: unchanged."""
    labels: Mapping[str, str] = {}
    on_change: OnChangeDraft | None = None
    update: UpdateDraft = UpdateDraft()
    health: HealthDraft | None = None
    certificate: bool = False
    """Whether the service gets `tls.crt`, `tls.key` and `ca.crt`."""
    logs: bool = False
    """Whether `service logs` shows its output under `exec`."""


class Reference(TypedDict):
    """A stored reference; the fields are those of `ReferenceDraft`."""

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
    """A stored notification; the fields are those of `OnChangeDraft`."""

    signal: str
    command: list[str]
    timeout_s: float


class Health(TypedDict):
    """A stored health check; the fields are those of `HealthDraft`."""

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
