"""The routes for `docker secret` and `docker config`."""

from base64 import b64decode
from collections.abc import Callable, Mapping
from typing import Final

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.docker_api import shapes
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.lookup import check_version, listed, name_of
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.labels import LabelChange
from strongroom.cluster.protocol.errors import ConfigInUse, InvalidRequest, SecretInUse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.view import Stored

_FILTERS: Final = ("id", "name", "names", "label")


def add_secrets(router: DockerRouter, edge: Edge, secrets: Secrets) -> None:
    """Add the routes for `docker secret` to `router`."""
    view = edge.store.view

    @router.change(api.docker_create_secret)
    async def create_secret(
        context: RequestContext, *, body: api.DockerContentDraft
    ) -> api.DockerId:
        if body.Driver is not None and body.Driver.Name:
            raise InvalidRequest("values are stored here; there are no secret drivers")
        if _is_template(body):
            raise InvalidRequest("a secret is no template; a config is, and can insert secrets")
        value = SecretBytes(body.Data or b"")
        created = await secrets.create(context, body.Name, body.Labels or {}, value)
        return {"ID": created.body["id"]}

    @router.query(api.docker_list_secrets)
    async def list_secrets(principal: Principal, *, filters: str = "") -> list[api.DockerContent]:
        wanted = Filters(filters, _FILTERS)
        return [
            shapes.content(secret)
            for secret in listed(principal, view.secrets, secrets.list, wanted)
        ]

    @router.query(api.docker_inspect_secret)
    async def inspect_secret(principal: Principal, name: str) -> api.DockerContent:
        return shapes.content(secrets.inspect(principal, name_of(principal, view.secrets, name)))

    @router.change(api.docker_update_secret)
    async def update_secret(
        context: RequestContext, name: str, *, body: api.DockerContentDraft, version: int = 0
    ) -> None:
        name = name_of(context.principal, view.secrets, name)
        await _replace_labels(context, secrets, name, view.secret_by_name, body, version)

    @router.change(api.docker_remove_secret)
    async def remove_secret(context: RequestContext, name: str) -> None:
        await _remove_content(context, secrets, name_of(context.principal, view.secrets, name))


def add_configs(router: DockerRouter, edge: Edge, configs: Configs) -> None:
    """Add the routes for `docker config` to `router`."""
    view = edge.store.view

    @router.change(api.docker_create_config)
    async def create_config(
        context: RequestContext, *, body: api.DockerContentDraft
    ) -> api.DockerId:
        content = SecretBytes(body.Data or b"")
        created = await configs.create(
            context, body.Name, body.Labels or {}, content, is_template=_is_template(body)
        )
        return {"ID": created.body["id"]}

    @router.query(api.docker_list_configs)
    async def list_configs(principal: Principal, *, filters: str = "") -> list[api.DockerContent]:
        wanted = Filters(filters, _FILTERS)
        return [
            shapes.config(config)
            for config in listed(principal, view.configs, configs.list, wanted)
        ]

    @router.query(api.docker_inspect_config)
    async def inspect_config(principal: Principal, name: str) -> api.DockerContent:
        name = name_of(principal, view.configs, name)
        metadata = configs.inspect(principal, name)
        if not in_reach(principal, metadata["labels"], Level.CONTROL):
            return shapes.config(metadata)
        found = await configs.read(principal, name)
        return shapes.config(found, found["data"])

    @router.change(api.docker_update_config)
    async def update_config(
        context: RequestContext, name: str, *, body: api.DockerContentDraft, version: int = 0
    ) -> None:
        name = name_of(context.principal, view.configs, name)
        # Clients send back the content that they read. The comparison counts as a read, and a
        # secret never gets one, because it would confirm a guess.
        if body.Data:
            content = b64decode((await configs.read(context.principal, name))["data"])
            if body.Data == content:
                body = api.DockerContentDraft(Name=body.Name, Labels=body.Labels)
        await _replace_labels(context, configs, name, view.config_by_name, body, version)

    @router.change(api.docker_remove_config)
    async def remove_config(context: RequestContext, name: str) -> None:
        await _remove_content(context, configs, name_of(context.principal, view.configs, name))


async def _replace_labels(
    context: RequestContext,
    contents: Secrets | Configs,
    name: str,
    find: Callable[[str], Stored[SecretRecord] | Stored[ConfigRecord] | None],
    body: api.DockerContentDraft,
    version: int,
) -> None:
    if body.Data or body.Name not in {"", name}:
        raise InvalidRequest(
            "only updates to Labels are allowed; `strongroom secret rotate` changes a secret's "
            "value, and a config is replaced by a new one"
        )
    labels, stored = body.Labels or {}, find(name)
    gone = sorted(stored.record.labels.keys() - labels.keys()) if stored is not None else ()

    def is_same(present: Mapping[str, str]) -> None:
        check_version(version, shapes.index(present))

    await contents.set_labels(context, name, LabelChange(add=labels, remove=gone), only_if=is_same)


async def _remove_content(context: RequestContext, contents: Secrets | Configs, name: str) -> None:
    try:
        # As in Swarm, where this removal is the last step of changing a secret.
        await contents.remove(context, name, drop_rollback=True)
    except (SecretInUse, ConfigInUse) as error:
        raise InvalidRequest(error.message) from None  # 400, as from Docker's engine


def _is_template(body: api.DockerContentDraft) -> bool:
    """Return whether the request asks for a template.

    Raises InvalidRequest for any template driver but `golang`.
    """
    name = "" if body.Templating is None else body.Templating.Name
    if name not in {"", "golang"}:
        raise InvalidRequest("the template driver is `golang`; there is no other")
    return bool(name)
