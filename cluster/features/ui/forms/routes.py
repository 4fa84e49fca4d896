"""The web UI's routes for showing and submitting forms.

    GET  /edit/NAME            the form, with a CSRF token and a new request id
    POST /edit/NAME            redirects to one of the two pages below
    GET  /edit/NAME?again=ID   the form with its error, refilled except for the secret value
    GET  /edit/done/ID         the outcome, with the live progress of the rollout

Even a failed POST is redirected. Without the redirect, the browser would save the submitted secret
value in its history and session files.

The request id makes a double click harmless: the second request waits for the first and gets the
same outcome. Outcomes and errors are stored only in memory, and never contain a secret value.
"""

import asyncio
import hmac
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.routing import Route

from strongroom.cluster.client.failures import explanation
from strongroom.cluster.features.ui.client import PageClient, is_refusal
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.forms import eviction, secrets, service_edits, services
from strongroom.cluster.features.ui.forms.form import (
    WHOLE_FORM,
    Entries,
    FieldError,
    Form,
    Outcome,
    Submission,
)
from strongroom.cluster.features.ui.forms.multipart import VALUE_FIELDS, Parts, read_parts
from strongroom.cluster.features.ui.forms.progress import Line, progress_of
from strongroom.cluster.features.ui.guard import FORMS, TOKEN_BYTES
from strongroom.cluster.features.ui.pages import Pages, Shown
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import (
    ClusterError,
    InvalidRequest,
    InvariantViolation,
    NotFound,
    OutcomeUnknown,
    PayloadTooLarge,
    Unavailable,
)
from strongroom.cluster.protocol.ids import is_id

RETAINED: Final = 200
"""How many submissions are remembered, so that their results can be shown again."""
PAUSE_S: Final = 0.5
SEE_OTHER: Final = 303
_SENT_BEFORE: Final = (
    "this form was sent before with other entries, so these were not used; check the present "
    "state, and send it again"
)


@dataclass(frozen=True, slots=True)
class _Attempt:
    """A processed form submission, with its outcome or error."""

    digest: bytes
    entries: Entries
    result: Outcome | FieldError


class Forms:
    """Serves the forms of `strongroom ui --edit`, and remembers recent submissions."""

    def __init__(self, entropy: Entropy, pages: Pages) -> None:
        if pages.offers is None:
            raise InvariantViolation("forms need --edit")
        self._entropy = entropy
        self._pages = pages
        self._offers = pages.offers
        self._token = entropy.token(TOKEN_BYTES).hex()
        self._digest_key = entropy.token(TOKEN_BYTES)
        self._attempts: dict[str, _Attempt] = {}
        self._one_at_a_time = asyncio.Lock()

    def routes(self) -> list[Route]:
        """Return the routes of all forms, and of the page that shows a submission's result."""
        done = Shown(f"{FORMS}done/{{id}}", "forms/done.html", self._done, pause_s=PAUSE_S)
        forms = (*secrets.FORMS, *services.FORMS, *service_edits.FORMS, *eviction.FORMS)
        return [self._pages.route(done), *map(self._route, forms)]

    def _route(self, form: Form) -> Route:
        view = partial(self._form_values, form)
        shown = Shown(f"{form.tab}/", f"forms/{form.name}.html", view)

        async def respond(request: Request) -> Response:
            if request.method == "POST":
                return await self._receive(form, request)
            given = request.query_params
            query = {name: "\n".join(given.getlist(name)) for name in given}
            if request.headers.get("accept") == "text/plain":  # for forms.js
                commands = Commands(self._pages.identity.choose_flag())
                return PlainTextResponse(commands.command(*form.words(Entries(query))))
            return await self._pages.respond(request, shown, query)

        return Route(FORMS + form.name, respond, methods=["GET", "POST"])

    def _form_values(
        self, form: Form, client: PageClient, commands: Commands, query: Mapping[str, str]
    ) -> dict[str, object]:
        entries, errors = Entries(query), {}
        attempt = self._attempts.get(query.get("again", ""))
        if attempt is not None and isinstance(attempt.result, FieldError):
            entries, errors = attempt.entries, {attempt.result.name: attempt.result.message}
        try:
            values = form.view(client, self._offers, entries)
        except ClusterError, OSError:
            # Why the submission failed matters more: its outcome may be unknown.
            for message in errors.values():
                raise Unavailable(message) from None
            raise
        if isinstance(defaults := values.get("defaults"), dict):
            entries = Entries({**defaults, **entries.texts})
        if isinstance(present := values.get("present"), dict):
            # Entries that were made for an older state would undo the colleague's change.
            kept = entries.texts if entries.text("seen") == values["seen"] else {}
            shown = {f"was_{name}": text for name, text in present.items()}
            entries = Entries({**entries.texts, **present, **kept, **shown})
        return values | {
            "action": FORMS + form.name,
            "entries": entries,
            "errors": errors,
            "same": commands.command(*form.words(entries)),
            "token": self._token,
            "request_id": self._entropy.id(),
        }

    def _done(
        self, client: PageClient, commands: Commands, query: Mapping[str, str]
    ) -> dict[str, object]:
        attempt = self._attempts.get(query["id"])
        if attempt is None or not isinstance(outcome := attempt.result, Outcome):
            raise NotFound("this outcome is no longer retained; see `strongroom rollout ls`")
        try:
            progress = progress_of(client, outcome)
        except (ClusterError, OSError) as error:
            why = f"the change is stored, but its progress is not known: {explanation(error)[0]}"
            progress = {"lines": [Line("warn", why)], "is_refused": is_refusal(error)}
        return {"outcome": outcome, "same": commands.command(*outcome.words), **progress}

    async def _receive(self, form: Form, request: Request) -> Response:
        try:
            parts = await read_parts(request.headers.get("content-type", ""), request.stream())
        except InvalidRequest as error:
            return PlainTextResponse(f"strongroom ui: {error.message}\n", error.status)
        try:
            if not self._is_own(parts):
                why = "this form is not from this page; open the form again"
                return PlainTextResponse(f"strongroom ui: {why}\n", 403)
            async with self._one_at_a_time:
                key = await self._attempt_once(form, parts)
                return _redirect(form, key, self._attempts[key])
        finally:
            for value in parts.values.values():
                value.wipe()

    def _is_own(self, parts: Parts) -> bool:
        given = parts.texts.get("token", "").encode()
        has_token = hmac.compare_digest(given, self._token.encode())
        return has_token and is_id(parts.texts.get("request_id", ""))

    async def _attempt_once(self, form: Form, parts: Parts) -> str:
        """Process a form submission, unless the same request has already succeeded.

        Returns the key under which the result is stored in `self._attempts`.
        """
        key, digest = parts.texts["request_id"], self._digest(form, parts)
        entries = Entries(parts.texts)
        earlier = self._attempts.get(key)
        result: Outcome | FieldError
        if earlier is None or isinstance(earlier.result, FieldError):
            result = await run_in_threadpool(self._submit, form, parts)
        elif hmac.compare_digest(earlier.digest, digest):
            return key
        else:
            key, result = self._entropy.id(), FieldError(WHOLE_FORM, _SENT_BEFORE)
        self._attempts[key] = _Attempt(digest, entries, result)
        if len(self._attempts) > RETAINED:
            del self._attempts[next(iter(self._attempts))]
        return key

    def _digest(self, form: Form, parts: Parts) -> bytes:
        """Return a digest of the submitted fields, to recognise a repeated submission.

        The digest is keyed, so it reveals no secret value.
        """
        digest = hmac.new(self._digest_key, repr((form.name, parts.texts)).encode(), "sha256")
        for name, value in parts.values.items():
            digest.update(f"{name} {len(value)} ".encode() + value.reveal())
        return digest.digest()

    def _submit(self, form: Form, parts: Parts) -> Outcome | FieldError:
        """Process a form submission, and return its outcome or error.

        The returned error is a copy without a traceback. A traceback would keep the secret value in
        memory.
        """
        if parts.cut_at in VALUE_FIELDS:
            lost = "any fields below it were not received, so fill them in again"
            return FieldError(parts.cut_at, f"{PayloadTooLarge().message}; {lost}")
        if parts.cut_at:
            return FieldError(WHOLE_FORM, "the entries are too long; shorten them")
        entries = Entries(parts.texts)
        try:
            connection = self._pages.identity.connect()
            submission = Submission(entries, parts.values, connection, parts.texts["request_id"])
            return replace(form.submit(submission), words=form.words(entries))
        except FieldError as error:
            return FieldError(error.name, error.message)
        except OutcomeUnknown as error:
            advice = "check the object's page before you send the form again"
            request = f"request {parts.texts['request_id']}"
            return FieldError(WHOLE_FORM, f"{error.problem}; {advice} ({request})")
        except Exception as error:  # noqa: BLE001  # the top level of a form, as `main` of a command
            return FieldError(WHOLE_FORM, explanation(error)[0])


def _redirect(form: Form, key: str, attempt: _Attempt) -> Response:
    target = f"{FORMS}done/{key}"
    if isinstance(attempt.result, FieldError):
        target = f"{FORMS}{form.name}?again={key}"
    response = RedirectResponse(target, SEE_OTHER)
    # A changed cookie makes browsers discard the filled form from their back/forward cache.
    response.set_cookie("sent", key, httponly=True, samesite="strict")
    return response
