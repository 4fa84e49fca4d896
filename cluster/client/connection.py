"""An operator's requests to the managers: mutual TLS, retries, and renewal of the certificate.

A write carries a request id. If its outcome is unknown, the same request goes to the next manager
under the same id, so that it takes effect once and returns the first response. Every request
carries the newest revision that this context has seen, so that no manager answers from an older
state. Source: docs/reference/api.md.
"""

import ssl
import time
from argparse import Namespace
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeVar

from strongroom.cluster.client.context_files import Context, ContextFiles, Seen, read_settings
from strongroom.cluster.client.output import warn
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.api.declaration import ApiRequest, Page, query_text
from strongroom.cluster.protocol.errors import (
    ClusterError,
    InvalidRequest,
    MalformedMessage,
    OutcomeUnknown,
    Unauthenticated,
    Unavailable,
)
from strongroom.cluster.protocol.https_client import LineStream, Response, stream_lines
from strongroom.cluster.protocol.https_client import request as send_request
from strongroom.cluster.protocol.ids import Revision
from strongroom.cluster.protocol.responses import error_of, parse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.system import Clock, Entropy

ANSWER_TIMEOUT_S: Final = 30.0
RETRY_FOR_S: Final = 3.0
"""How long a request is retried at other managers; an election in the engine takes less."""
SETTLE_S: Final = 20.0
"""How long a write of unknown outcome is sent again to learn the outcome."""
PAUSE_S: Final = 0.2
PAGE: Final = "1000"
"""Entries per page of a list: the most that a manager returns."""
REDIRECTS: Final = 300
"""HTTP status codes from here on are no success."""

REQUEST_ID_HEADER: Final = "strongroom-request-id"
REVISION_HEADER: Final = "strongroom-revision"
RENEW_HEADER: Final = "strongroom-renew"
"""In answers to an operator who has to renew early, because an authority is replaced."""
OLDEST_REVISION: Final = f"0.{'a' * 26}.0"
"""A revision older than those of every store."""

Query = Sequence[tuple[str, str]]
R = TypeVar("R")
P = TypeVar("P", bound=Page)


class Connection:
    """Sends requests as the operator of a context."""

    _must_renew = False
    """Whether the last response asked for an early renewal."""
    _tls_of: tuple[Context, ssl.SSLContext] | None = None
    """The last TLS context, and what it was made from: loading a key takes milliseconds."""

    def __init__(
        self, files: ContextFiles, context: Context, clock: Clock, entropy: Entropy
    ) -> None:
        self.context = context
        self._files = files
        self.clock = clock
        self._entropy = entropy
        self.verbose = False
        self._seen = files.seen(context.name)
        self._check_and_renew()

    def send(
        self,
        request: ApiRequest[R],
        *,
        timeout_s: float = ANSWER_TIMEOUT_S,
        request_id: str | None = None,
    ) -> R:
        """Return the response of the first manager that can respond.

        A change takes effect at most once. `request_id`: None for a random one. Raises
        OutcomeUnknown if no manager could tell whether a change took effect.
        """
        headers = request.headers
        if request_id is not None:
            headers[REQUEST_ID_HEADER] = request_id
        body = request.encode_body()
        content = self._call(request.method, request.path, request.query, body, headers, timeout_s)
        return request.typed_response(content)

    def send_to(
        self,
        endpoints: Sequence[str],
        request: ApiRequest[R],
        *,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> R:
        """Return the response of the first reachable manager of `endpoints`, without retries."""
        headers = {REQUEST_ID_HEADER: self._entropy.id(), **request.headers}
        content = self._exchange(
            endpoints, request.method, request.target, request.encode_body(), headers, timeout_s
        )
        return request.typed_response(content)

    def pages(self, request: ApiRequest[P]) -> Iterator[P]:
        """Yield all pages of a list.

        Each page starts after the last name of the page before. So an object that exists all the
        time is listed once, even if others are added or removed meanwhile.
        """
        after = ""
        while True:
            query = [*request.query, ("limit", PAGE), *([("after", after)] if after else ())]
            content = self._call(request.method, request.path, query, None, {}, ANSWER_TIMEOUT_S)
            page = request.typed_response(content)
            yield page
            position: Page = page
            following = position.get("next")
            if following is None:  # the last page, or a manager of 0.1.0, without pages
                return
            if following <= after:
                raise MalformedMessage("the manager's list repeats a page; try another manager")
            after = following

    def verify_file(self, request: ApiRequest[R], *, timeout_s: float) -> R:
        """Return a manager's findings on the JSON file in `request`. Changes nothing.

        Does not send the revision last seen: a store that was rolled back must report the missing
        entries, not that it is behind.
        """
        headers = {"content-type": "application/json", REVISION_HEADER: OLDEST_REVISION}
        content = self._call(
            request.method, request.path, (), request.encode_body(), headers, timeout_s
        )
        return request.typed_response(content)

    def lines(
        self, path: str, query: Query = (), *, turn: int = 0, timeout_s: float = ANSWER_TIMEOUT_S
    ) -> Iterator[bytes]:
        """Yield the lines of a streamed response; arguments and errors are those of `stream`."""
        with self.stream(path, query, turn=turn, timeout_s=timeout_s) as stream:
            yield from stream.lines()

    @contextmanager
    def stream(
        self, path: str, query: Query = (), *, turn: int = 0, timeout_s: float = ANSWER_TIMEOUT_S
    ) -> Iterator[LineStream]:
        """Give a successful response as it arrives; `turn` selects the manager that is asked first.

        Does not update the revision last seen: the caller keeps track of it. Does not retry: raises
        Unavailable or MalformedMessage if the stream breaks off.
        """
        self._take_renewed()
        at = turn % len(self.endpoints)
        headers = {REVISION_HEADER: self._seen.revision} if self._seen.revision else {}
        with stream_lines(
            (*self.endpoints[at:], *self.endpoints[:at]),
            "GET",
            path + query_text(query),
            headers=headers,
            context=self._tls(),
            trust_domain=self.context.trust_domain,
            timeout_s=timeout_s,
        ) as stream:
            error = error_of(stream.status, b"" if stream.status < REDIRECTS else stream.read())
            if error is not None:
                raise error
            yield stream

    def remember_managers(self, endpoints: Sequence[str]) -> None:
        """Store the addresses of all managers, so that commands work when some are down."""
        if endpoints:
            self._remember(self._seen._replace(endpoints=tuple(endpoints)))

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The known addresses of managers, in the order to try them."""
        return self._seen.addresses(self.context)

    def _call(
        self,
        method: str,
        path: str,
        query: Query,
        body: SecretBytes | None,
        headers: dict[str, str],
        timeout_s: float,
    ) -> dict[str, object]:
        target = path + query_text(query)
        headers = {REQUEST_ID_HEADER: self._entropy.id(), **headers}
        started = self.clock.monotonic_s()
        endpoints, turn, unsettled = self.endpoints, 0, False
        while True:
            at = turn % len(endpoints)
            order = (*endpoints[at:], *endpoints[:at])
            try:
                content = self._exchange(order, method, target, body, headers, timeout_s)
            except (Unavailable, TimeoutError) as error:
                self._take_renewed()
                failure = error
            except ClusterError as error:
                if isinstance(error, Unauthenticated) and self._take_renewed():
                    continue
                error.add_note(request_note(headers))
                raise
            else:
                self._print_request_id(method, path, headers)
                if self._must_renew and self.context.sign_on is None:
                    self._renew()
                return content
            turn += 1
            # Once a write may have taken effect, a later failure to answer does not undo it.
            unsettled = unsettled or _may_be_done(method, failure)
            waited = self.clock.monotonic_s() - started
            # Gives up only after every manager was asked, and one of them twice.
            if waited >= (SETTLE_S if unsettled else RETRY_FOR_S) and turn > len(endpoints):
                ending = _given_up(failure, unsettled=unsettled)
                ending.add_note(request_note(headers))
                raise ending
            if turn % len(endpoints) == 0:
                time.sleep(PAUSE_S)

    def _print_request_id(self, method: str, path: str, headers: dict[str, str]) -> None:
        if self.verbose:
            warn(f"{method} {path}: {request_note(headers)}")

    def _exchange(
        self,
        endpoints: Sequence[str],
        method: str,
        target: str,
        body: SecretBytes | None,
        headers: dict[str, str],
        timeout_s: float,
    ) -> dict[str, object]:
        if self._seen.revision:
            headers = {REVISION_HEADER: self._seen.revision, **headers}
        response = send_request(
            endpoints,
            method,
            target,
            body=body.reveal() if body is not None else None,
            headers=headers,
            context=self._tls(),
            trust_domain=self.context.trust_domain,
            timeout_s=timeout_s,
        )
        self._note_revision(response)
        self._must_renew = RENEW_HEADER in response.headers
        error = error_of(response.status, response.body)
        if error is not None:
            raise error
        return parse(response.body)

    def _tls(self) -> ssl.SSLContext:
        context, cached = self.context, self._tls_of
        if cached is None or cached[0] is not context:
            tls = client_context(
                [b64decode(der) for der in context.control],
                context.chain_pem.encode("ascii"),
                context.key_pem.reveal(),
            )
            self._tls_of = cached = context, tls
        return cached[1]

    def _note_revision(self, response: Response) -> None:
        revision = response.headers.get(REVISION_HEADER, "")
        if revision and _is_newer(revision, self._seen.revision):
            self._remember(self._seen._replace(revision=revision))

    def _remember(self, seen: Seen) -> None:
        if seen != self._seen:
            self._seen = seen
            self._files.remember(self.context.name, seen)

    def _check_and_renew(self) -> None:
        """Renew the certificate when it is due; raise Unauthenticated if it has expired."""
        now_s = self.clock.now_s()
        if self.context.sign_on is not None:
            if now_s >= self.context.not_after:
                raise Unauthenticated(
                    f"the sign-on of operator {self.context.operator} has ended; run `strongroom "
                    f"operator login --context {self.context.name}`"
                )
            return
        if now_s >= self.context.not_after:
            raise Unauthenticated(
                f"the certificate of operator {self.context.operator} has expired; run "
                f"`strongroom operator renew {self.context.operator}` as root on a manager, "
                "or enrol again with a new token"
            )
        if now_s >= self.context.renew_at:
            self._renew()

    def _renew(self) -> None:
        from strongroom.cluster.client.enrolment import renew_on_use

        # Without retries: two lost responses in a row would lock the operator out.
        send = partial(self.send_to, self.endpoints)
        self.context = renew_on_use(self._files, self.context, send, self._entropy)
        self._must_renew = False

    def _take_renewed(self) -> bool:
        """Use the certificate that another command has stored; return whether there is one.

        A command that runs for long would otherwise keep one that is no longer accepted.
        """
        stored = self._files.load(self.context.name)
        before, self.context = self.context, stored
        return stored.chain_pem != before.chain_pem


def connect(args: Namespace) -> Connection:
    """Return a connection to the admin socket if a flag names one, else that of the context."""
    if getattr(args, "admin_socket", None) is not None:
        local = LocalConnection(args.admin_socket, Clock(), Entropy())
        local.verbose = args.verbose
        return local
    files = ContextFiles(read_settings())
    connection = Connection(files, files.chosen(args.context), Clock(), Entropy())
    connection.verbose = getattr(args, "verbose", False)
    return connection


def request_note(headers: Mapping[str, str]) -> str:
    """Return the request's id for a message; the managers' logs and the audit contain it too."""
    return f"request {headers[REQUEST_ID_HEADER]}"


def _may_be_done(method: str, failure: ClusterError | TimeoutError) -> bool:
    return method != "GET" and isinstance(failure, OutcomeUnknown)


def _given_up(failure: ClusterError | TimeoutError, *, unsettled: bool) -> Exception:
    if unsettled:
        return OutcomeUnknown(
            "it is unknown whether the change was made; check the object before you run the "
            "command again"
        )
    return failure


def _is_newer(revision: str, than: str) -> bool:
    """Return whether a revision is newer; a later incarnation is newer than any number."""
    try:
        found = Revision.parse(revision)
        known = Revision.parse(than) if than else None
    except InvalidRequest:
        return False
    if known is None:
        return True
    return (found.incarnation.counter, found.number) > (known.incarnation.counter, known.number)


class LocalConnection(Connection):
    """Sends requests as root over the admin socket of this machine's manager. Stores nothing.

    For when no operator can connect: no valid certificate is left, or the network listeners are
    flooded. The managers' table of rights limits what local root may do; the audit records it as
    `local-root`.
    """

    def __init__(self, socket_path: str, clock: Clock, entropy: Entropy) -> None:
        self.clock = clock
        self.verbose = False
        self._entropy = entropy
        self._seen = Seen()
        self._path = socket_path

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The admin socket."""
        return (f"unix:{self._path}",)

    def _take_renewed(self) -> bool:
        """Return False: local root has no certificate."""
        return False

    def remember_managers(self, endpoints: Sequence[str]) -> None:
        """Do nothing: the socket's path does not change."""

    @contextmanager
    def stream(
        self,
        path: str,
        query: Query = (),
        *,
        turn: int = 0,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> Iterator[LineStream]:
        """Give a successful response of the local manager as it arrives."""
        from strongroom.cluster.client import admin_socket

        del query, turn
        with admin_socket.stream(self._path, "GET", path, timeout_s=timeout_s) as stream:
            yield stream

    def _exchange(
        self,
        endpoints: Sequence[str],
        method: str,
        target: str,
        body: SecretBytes | None,
        headers: dict[str, str],
        timeout_s: float,
    ) -> dict[str, object]:
        from strongroom.cluster.client import admin_socket

        path = endpoints[0].removeprefix("unix:")
        return admin_socket.call(path, method, target, body, headers, timeout_s)
