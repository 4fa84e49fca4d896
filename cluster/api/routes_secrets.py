"""`/v1/secrets`: secrets, their versions, schedules and rotations; `/v1/hooks`; and `/v1/configs`.

Values of secrets are only received: no route here can return one. Operators can read the content of
configs.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded, labels_of, long_poll
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.scheduled import RotationDraft, Scheduled, ScheduleDraft
from strongroom.cluster.control.operations.secrets import Secrets, SecretVersions
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.requests import JSON
from strongroom.cluster.control.rules.rollouts import PolicyChange
from strongroom.cluster.control.rules.versions import VersionTerms
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records import FailureAction

WAIT_LIMIT_S = 30.0
"""The longest time of a long poll; the client repeats it."""


class GeneratedSecret(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A new secret whose first value the manager makes; there is no field for a value."""

    generator: str
    length: int = 0
    labels: dict[str, str] = {}
    terms: VersionTerms = VersionTerms()


def rotation_routes(edge: Edge, secrets: Secrets, scheduled: Scheduled) -> Router:
    """Return the routes on generated values, schedules and hooks."""
    router = Router(prefix="/v1", tags=["secrets"])

    @router.post("/secrets/{name}/generated", status_code=201)
    async def generate_secret(request: Request, name: str) -> Response:
        """Create a secret whose first value the manager makes; no operator ever sees it."""
        context = await edge.context(request)
        asked = await decoded(request, GeneratedSecret)
        # Making an RSA key takes seconds of CPU time, so the request is checked first.
        answer = secrets.check_new(context, name, asked.labels, asked.terms)
        if answer is None:
            draft = RotationDraft(asked.generator, asked.length)
            value = await scheduled.make(context.principal, draft)
            answer = await secrets.create(context, name, asked.labels, value, asked.terms)
        return edge.answer(answer)

    @router.put("/secrets/{name}/schedule")
    async def schedule_secret(request: Request, name: str) -> Response:
        """Set or change a secret's schedule for rotations."""
        context = await edge.context(request)
        draft = await decoded(request, ScheduleDraft)
        return edge.answer(await scheduled.set_schedule(context, name, draft))

    @router.delete("/secrets/{name}/schedule")
    async def unschedule_secret(request: Request, name: str, *, hook: bool = False) -> Response:
        """End a secret's schedule. Its hook and generator stay, unless `hook=true` removes them
        too."""
        context = await edge.context(request)
        return edge.answer(await scheduled.remove_schedule(context, name, with_hook=hook))

    @router.post("/secrets/{name}/rotation", status_code=202)
    async def start_rotation(request: Request, name: str) -> Response:
        """Start a rotation to a generated value, as the schedule or the body says. With
        `overlap_s` 0 it also ends the overlaps that are running; otherwise it may be `queued`."""
        context = await edge.context(request)
        answer = await scheduled.start(context, name, await decoded(request, RotationDraft))
        return edge.answer(answer.body, 202)

    @router.get("/secrets/{name}/rotation")
    async def inspect_rotation(
        request: Request,
        name: str,
        wait: Annotated[float, Query(ge=0, le=WAIT_LIMIT_S)] = 0.0,
        operation: str = "",
    ) -> Response:
        """Show a secret's schedule, its revocations, and its newest rotation or the one with the id
        `operation`; with `wait`, answer when the new version is in place, when the rotation failed,
        or after so many seconds."""
        principal = await edge.principal(request)
        with edge.waiting(principal, wait):
            found = await long_poll(
                edge.store.view,
                lambda: scheduled.inspect(principal, name, operation),
                _is_settled,
                wait,
            )
        return edge.answer(found)

    @router.delete("/secrets/{name}/rotation")
    async def give_rotation_up(request: Request, name: str) -> Response:
        """Cancel the rotation that is under way."""
        return edge.answer(await scheduled.give_up(await edge.context(request), name))

    @router.delete("/secrets/{name}/revocations/{version}")
    async def abandon_revocation(request: Request, name: str, version: int) -> Response:
        """Stop owing the revocation of a version; the hook is not called."""
        context = await edge.context(request)
        return edge.answer(await scheduled.abandon_revocation(context, name, version))

    @router.get("/hooks", tags=["hooks"])
    async def list_hooks(request: Request) -> Response:
        """List the hooks of this manager and the problem of each, if any."""
        return edge.answer({"hooks": scheduled.hooks(await edge.principal(request))})

    @router.post("/hooks/{name}/test", tags=["hooks"])
    async def test_hook(request: Request, name: str, secret: str = "") -> Response:
        """Test a hook of this manager without changing a credential; `problem` is "" if it
        works."""
        return edge.answer(await scheduled.test_hook(await edge.context(request), name, secret))

    return router


def _is_settled(seen: Mapping[str, JSON]) -> bool:
    rotation = seen["rotation"]
    return not isinstance(rotation, Mapping) or bool(rotation["settled"])


class Rollback(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The version that becomes primary again; None: the previous primary."""

    version: int | None = None


class Prune(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How many retired versions keep their value; None: the secret's own number."""

    keep: int | None = None


def version_routes(edge: Edge, versions: SecretVersions) -> Router:
    """Return the routes on versions."""
    router = Router(prefix="/v1/secrets", tags=["secrets"])

    @router.get("/{name}/versions")
    async def list_versions(request: Request, name: str) -> Response:
        """Show a secret's versions: state, terms, the services that pin them, the nodes that have
        them."""
        return edge.answer(versions.list(await edge.principal(request), name))

    @router.post("/{name}/rollback")
    async def roll_back_secret(request: Request, name: str) -> Response:
        """Make an earlier version primary again, under its own number, and start the rollout."""
        context = await edge.context(request)
        asked = await decoded(request, Rollback)
        return edge.answer(await versions.rollback(context, name, asked.version))

    @router.post("/{name}/prune")
    async def prune_secret(request: Request, name: str) -> Response:
        """Destroy the values of retired versions that are not kept."""
        context = await edge.context(request)
        asked = await decoded(request, Prune)
        return edge.answer(await versions.prune(context, name, asked.keep))

    @router.patch("/{name}")
    async def update_secret(request: Request, name: str) -> Response:
        """Change how many versions are kept, the overlap of rotations, the primary's expiry."""
        context = await edge.context(request)
        terms = await decoded(request, VersionTerms)
        return edge.answer(await versions.update(context, name, terms))

    return router


OCTETS = {
    "requestBody": {
        "required": True,
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    }
}
"""A value is the raw body: it may be binary, and is never a str, which could not be wiped."""


async def _raw_body(request: Request) -> SecretBytes:
    """Return the body as a value. Raises InvalidRequest for a form, whose envelope is no part of
    the value."""
    if request.headers.get("content-type", "").lower().startswith("multipart/form-data"):
        raise InvalidRequest(
            "the body is a form; send the value itself, with curl by --data-binary @FILE instead "
            "of -F"
        )
    return SecretBytes(await request.body())


Labels = Annotated[Sequence[str], Query()]


class LabelChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Labels to set and label keys to remove."""

    add: dict[str, str] = {}
    remove: tuple[str, ...] = ()
    keep_services: bool = False
    """Whether services still get it if their deployers lose access; if false, such a change is
    refused."""


def routes(edge: Edge, secrets: Secrets) -> Router:
    """Return the routes on secrets."""
    router = Router(prefix="/v1/secrets", tags=["secrets"])

    @router.post("", status_code=201, openapi_extra=OCTETS)
    async def create_secret(
        request: Request,
        name: Annotated[str, Query()],
        label: Labels = (),
        keep: int | None = None,
        overlap_s: float | None = None,
        expires_in_s: float | None = None,
        expires_at: str | None = None,
        template_driver: str | None = None,
    ) -> Response:
        """Create a secret; the body is its first version's value, the labels are
        `label=KEY=VALUE`. A `template_driver` is refused."""
        context = await edge.context(request)
        if template_driver:
            raise InvalidRequest(
                "a secret is no template; put the text into a config, which can insert secrets"
            )
        value = await _raw_body(request)
        terms = VersionTerms(keep, overlap_s, expires_in_s, expires_at)
        return edge.answer(await secrets.create(context, name, labels_of(label), value, terms))

    @router.get("")
    async def list_secrets(
        request: Request,
        label: Labels = (),
        prefix: str = "",
        limit: int | None = None,
        after: str = "",
    ) -> Response:
        """List secrets by name: metadata only. With `limit`, a page that starts after the name
        `after`; `next` is the `after` of the next page, or null."""
        principal = await edge.principal(request)
        page = secrets.list_json(principal, Paging(limit, after), labels=label, prefix=prefix)
        return edge.answer(page.answer("secrets"))

    @router.get("/{name}")
    async def inspect_secret(request: Request, name: str) -> Response:
        """Show a secret's metadata, its versions and the services that refer to it."""
        return edge.answer(secrets.inspect(await edge.principal(request), name))

    @router.post("/{name}/versions", openapi_extra=OCTETS)
    async def rotate_secret(
        request: Request,
        name: str,
        *,
        overlap_s: float | None = None,
        expires_in_s: float | None = None,
        expires_at: str | None = None,
        canary: int | None = None,
        parallelism: int | None = None,
        delay_s: float | None = None,
        monitor_s: float | None = None,
        patience_s: float | None = None,
        on_failure: FailureAction | None = None,
    ) -> Response:
        """Add a version, make it primary, and start its rollout to every node. The parameters
        change the rollout policy for this rotation only."""
        context = await edge.context(request)
        value = await _raw_body(request)
        terms = VersionTerms(None, overlap_s, expires_in_s, expires_at)
        change = PolicyChange(parallelism, delay_s, canary, monitor_s, patience_s, on_failure)
        return edge.answer(await secrets.rotate(context, name, value, terms, change))

    @router.patch("/{name}/labels")
    async def label_secret(request: Request, name: str) -> Response:
        """Set and remove labels."""
        context = await edge.context(request)
        change = await decoded(request, LabelChange)
        answer = await secrets.set_labels(
            context, name, change.add, change.remove, keep_services=change.keep_services
        )
        return edge.answer(answer)

    @router.delete("/{name}")
    async def remove_secret(request: Request, name: str) -> Response:
        """Remove a secret that nothing refers to."""
        return edge.answer(await secrets.remove(await edge.context(request), name))

    return router


def config_routes(edge: Edge, configs: Configs) -> Router:
    """Return the routes on configs."""
    router = Router(prefix="/v1/configs", tags=["configs"])

    @router.post("", status_code=201, openapi_extra=OCTETS)
    async def create_config(
        request: Request,
        name: Annotated[str, Query()],
        label: Labels = (),
        template_driver: str | None = None,
    ) -> Response:
        """Create a config; the body is its content, the labels are `label=KEY=VALUE`. With the
        `template_driver` `golang`, nodes insert secrets into it."""
        context = await edge.context(request)
        if template_driver not in {None, "", "golang"}:
            raise InvalidRequest("the template driver is `golang`; there is no other")
        content = await _raw_body(request)
        answer = await configs.create(
            context, name, labels_of(label), content, is_template=bool(template_driver)
        )
        return edge.answer(answer)

    @router.get("")
    async def list_configs(
        request: Request,
        label: Labels = (),
        prefix: str = "",
        limit: int | None = None,
        after: str = "",
    ) -> Response:
        """List configs: metadata only; pages as in `GET /v1/secrets`."""
        principal = await edge.principal(request)
        page = configs.list(principal, Paging(limit, after), labels=label, prefix=prefix)
        return edge.answer(page.answer("configs"))

    @router.get("/{name}")
    async def inspect_config(request: Request, name: str) -> Response:
        """Show a config's metadata and the services that refer to it."""
        return edge.answer(configs.inspect(await edge.principal(request), name))

    @router.get("/{name}/content")
    async def read_config(request: Request, name: str) -> Response:
        """Show a config with its content: `data`, in base64. The read is audited."""
        return edge.answer(await configs.read(await edge.principal(request), name))

    @router.patch("/{name}/labels")
    async def label_config(request: Request, name: str) -> Response:
        """Set and remove labels."""
        context = await edge.context(request)
        change = await decoded(request, LabelChange)
        answer = await configs.set_labels(
            context, name, change.add, change.remove, keep_services=change.keep_services
        )
        return edge.answer(answer)

    @router.delete("/{name}")
    async def remove_config(request: Request, name: str) -> Response:
        """Remove a config that nothing refers to."""
        return edge.answer(await configs.remove(await edge.context(request), name))

    return router
