"""The routes under `/v1/secrets`, `/v1/hooks` and `/v1/configs`.

Each route is declared in `cluster.protocol.api`, and is connected here to its implementation in
`cluster.control`. Some routes, such as `rotate_secret`, have a wrapper function that converts their
query parameters first.

A secret's value arrives as the request's body. No route in this module returns a secret's value,
but operators can read the content of configs.
"""

from collections.abc import Sequence
from typing import cast

from strongroom.cluster.api.edge import Edge, labels_of, long_poll
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.hooks import HookChecks
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.secrets import Secrets, SecretVersions
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.control.rules.responses import ListForm
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.protocol.api import configs as configs_api
from strongroom.cluster.protocol.api import hooks, rotations
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.api.rollouts import FailureActionName
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.value_lines import Dropped
from strongroom.cluster.store.records.services import FailureAction


def routes(edge: Edge, secrets: Secrets, versions: SecretVersions) -> Router:
    """Return the API routes that manage secrets and their versions."""
    router = Router(edge)

    # A label can belong to a project that this manager has not seen yet.
    @router.write(
        api.create_secret, compares_all=lambda request: "label" not in request.query_params
    )
    async def create_secret(
        context: RequestContext,
        *,
        body: SecretBytes,
        name: str,
        label: Sequence[str] = (),
        keep: int | None = None,
        overlap_s: float | None = None,
        expires_in_s: float | None = None,
        expires_at: str | None = None,
        confine: Sequence[str] = (),
        template_driver: str | None = None,
    ) -> Result[api.SecretCreated]:
        if template_driver:
            raise InvalidRequest(
                "a secret is no template; put the text into a config, which can insert secrets"
            )
        terms = api.VersionTerms(
            keep=keep, overlap_s=overlap_s, expires_in_s=expires_in_s, expires_at=expires_at
        )
        return await secrets.create(context, name, labels_of(label), body, terms, confine=confine)

    @router.read(api.list_secrets)
    async def list_secrets(
        principal: Principal,
        *,
        label: Sequence[str] = (),
        prefix: str = "",
        limit: int | None = None,
        after: str = "",
        primary_only: bool = False,
        brief: bool = False,
    ) -> api.SecretList:
        form: ListForm = "row" if brief else "primary" if primary_only else "whole"
        paging = Paging(limit, after)
        page = secrets.list_json(principal, paging, labels=label, prefix=prefix, form=form)
        # Each entry is cached JSON, which the encoder copies.
        listed: api.SecretList = (
            {"secrets": [], "rows": cast("list[api.SecretRow]", page.entries)}
            if brief
            else {"secrets": cast("list[api.Secret]", page.entries)}
        )
        return {**listed, **page.continuation()}

    router.read(api.inspect_secret)(secrets.inspect)

    @router.write(api.rotate_secret)
    async def rotate_secret(
        context: RequestContext,
        name: str,
        *,
        body: SecretBytes,
        overlap_s: float | None = None,
        expires_in_s: float | None = None,
        expires_at: str | None = None,
        canary: int | None = None,
        parallelism: int | None = None,
        delay_s: float | None = None,
        monitor_s: float | None = None,
        patience_s: float | None = None,
        on_failure: FailureActionName | None = None,
        already_set: bool = False,
        dropped: Sequence[Dropped] = (),
    ) -> Result[api.SecretRotated]:
        terms = api.VersionTerms(
            overlap_s=overlap_s, expires_in_s=expires_in_s, expires_at=expires_at
        )
        action = FailureAction(on_failure) if on_failure else None
        change = PolicyChange(parallelism, delay_s, canary, monitor_s, patience_s, action)
        return await secrets.rotate(
            context, name, body, terms, change, already_set=already_set, dropped=dropped
        )

    router.write(api.label_secret)(secrets.set_labels)
    router.write(api.remove_secret)(secrets.remove)
    router.read(api.list_versions)(versions.list)
    router.write(api.roll_back_secret)(versions.rollback)
    router.write(api.prune_secret)(versions.prune)
    router.write(api.update_secret)(versions.update)
    return router


def rotation_routes(edge: Edge, secrets: Secrets, scheduled: Scheduled) -> Router:
    """Return the API routes for generated secrets and scheduled rotations."""
    router = Router(edge)

    @router.write(api.generate_secret)
    async def generate_secret(
        context: RequestContext, name: str, *, body: api.GeneratedSecret
    ) -> Result[api.SecretCreated]:
        # Making an RSA key takes seconds of CPU time, so the request is checked first.
        if (earlier := secrets.check_new(context, name, body.labels, body.terms)) is not None:
            return earlier
        value, public_key = await scheduled.make(context.principal, body.generator, body.length)
        return await secrets.create(
            context,
            name,
            body.labels,
            value,
            body.terms,
            public_key,
            generator=body.generator,
            length=body.length,
            confine=body.confine,
        )

    router.write(rotations.schedule_secret)(scheduled.set_schedule)
    router.write(rotations.unschedule_secret)(scheduled.remove_schedule)

    @router.write(rotations.start_rotation)
    async def start_rotation(
        context: RequestContext, name: str, *, body: rotations.RotationDraft
    ) -> rotations.RotationStarted:
        return (await scheduled.start(context, name, body)).body

    @router.read(rotations.inspect_rotation)
    async def inspect_rotation(
        principal: Principal, name: str, *, wait: float = 0.0, operation: str = ""
    ) -> rotations.RotationStatus:
        async with edge.waiting(principal, wait):
            return await long_poll(
                edge.store.view,
                lambda: scheduled.inspect(edge.current(principal), name, operation),
                _is_ended_or_retiring,
                wait,
            )

    router.write(rotations.cancel_rotation)(scheduled.give_up)
    router.write(rotations.abandon_revocation)(scheduled.abandon_revocation)
    return router


def hook_routes(edge: Edge, checks: HookChecks) -> Router:
    """Return the API routes that list and test hooks."""
    router = Router(edge)
    router.read(hooks.list_hooks)(checks.list_hooks)
    router.write(hooks.run_hook_test)(checks.test)
    return router


def _is_ended_or_retiring(status: rotations.RotationStatus) -> bool:
    return status["rotation"] is None or status["rotation"]["settled"]


def config_routes(edge: Edge, configs: Configs) -> Router:
    """Return the API routes that manage configs."""
    router = Router(edge)

    @router.write(configs_api.create_config)
    async def create_config(
        context: RequestContext,
        *,
        body: SecretBytes,
        name: str,
        label: Sequence[str] = (),
        template_driver: str | None = None,
    ) -> Result[configs_api.ConfigWritten]:
        if template_driver not in {None, "", "golang"}:
            raise InvalidRequest("the template driver is `golang`; there is no other")
        return await configs.create(
            context, name, labels_of(label), body, is_template=bool(template_driver)
        )

    @router.read(configs_api.list_configs)
    async def list_configs(
        principal: Principal,
        *,
        label: Sequence[str] = (),
        prefix: str = "",
        limit: int | None = None,
        after: str = "",
    ) -> configs_api.ConfigList:
        page = configs.list(principal, Paging(limit, after), labels=label, prefix=prefix)
        return {"configs": page.entries, **page.continuation()}

    router.read(configs_api.inspect_config)(configs.inspect)
    router.read(configs_api.read_config)(configs.read)
    router.write(configs_api.label_config)(configs.set_labels)
    router.write(configs_api.remove_config)(configs.remove)
    return router
