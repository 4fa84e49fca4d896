"""Configs: files that are delivered like secrets, and whose content operators can read."""

from collections.abc import Sequence
from typing import NotRequired

from strongroom.cluster.protocol.api.declaration import Page, Written, operation
from strongroom.cluster.protocol.api.labels import LabelChange, LabelsChanged
from strongroom.cluster.protocol.api.usage import Usage
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class Config(Usage):
    """The metadata of a config."""

    id: str
    name: str
    labels: dict[str, str]
    index: int
    """A counter that increases with every change to the config."""
    size: int
    created_at: str
    created_by: str
    updated_at: str
    template: NotRequired[bool]
    inserts: NotRequired[list[str]]
    """The secrets whose values are inserted into this config, if it is a template."""
    inserts_configs: NotRequired[list[str]]


class ConfigContent(Config):
    """A config with its content."""

    data: str
    """The config's content, in base64."""


class ConfigList(Page):
    """Configs, sorted by name."""

    configs: list[Config]


class ConfigWritten(Written):
    """A config that was created or removed."""

    id: str
    name: str


@operation("POST", "/v1/configs", status=201)
def create_config(
    *, body: SecretBytes, name: str, label: Sequence[str] = (), template_driver: str | None = None
) -> ConfigWritten:
    """Create a config whose content is the request body.

    Pass each label as `label=KEY=VALUE`. With `template_driver=golang`, the config is a template
    into which nodes insert secret values.
    """


@operation("GET", "/v1/configs")
def list_configs(
    *, label: Sequence[str] = (), prefix: str = "", limit: int | None = None, after: str = ""
) -> ConfigList:
    """List configs, without their content. Pagination works as in `GET /v1/secrets`."""


@operation("GET", "/v1/configs/{name}")
def inspect_config(name: str) -> Config:
    """Show a config's metadata and the services that refer to it."""


@operation("GET", "/v1/configs/{name}/content")
def read_config(name: str) -> ConfigContent:
    """Show a config with its content: `data`, in base64. The read is audited."""


@operation("PATCH", "/v1/configs/{name}/labels")
def label_config(name: str, *, body: LabelChange) -> LabelsChanged:
    """Set and remove a config's labels."""


@operation("DELETE", "/v1/configs/{name}")
def remove_config(name: str, *, drop_rollback: bool = False) -> ConfigWritten:
    """Remove a config that is not in use.

    The request is also refused if a service would need the config after a rollback. Set
    `drop_rollback` to remove the config anyway. That rollback is then no longer possible.
    """
