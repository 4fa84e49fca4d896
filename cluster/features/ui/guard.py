"""Controls access to `strongroom ui`, and sets the security headers of each response.

Any user of the machine can reach a port on loopback, and any web site can make a browser send
requests to that port. Each request must therefore pass these checks, in this order:

- The Host header must be the random host name chosen at startup. This stops DNS rebinding.
- The method must be GET or HEAD. Only enabled forms accept POST; they also check a CSRF token.
- The Origin and Sec-Fetch-Site headers must not indicate another site. A POST must have an Origin.
- The request must have the session cookie. The first browser to open the one-time URL gets it.
"""

from collections.abc import Mapping, Sequence
from hmac import compare_digest
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from strongroom.cluster.host.system import Entropy

TOKEN_BYTES: Final = 32
COOKIE: Final = "strongroom"
ENTRY: Final = "/enter/"
FORMS: Final = "/edit/"

HEADERS: Final[Mapping[str, str]] = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'",
    "cache-control": "no-store",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    # With `no-referrer`, browsers would send "Origin: null" with the page's own forms.
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}

_AGAIN: Final = "for a new address, end the command that printed this one and run it again"
# Not a redirect: after a click in another site's terminal, the browser would count the redirected
# request as that site's and leave out the cookie.
_ENTERED: Final = (
    '<!doctype html><html lang="en"><meta charset="utf-8"><title>Strongroom</title>'
    '<link rel="icon" href="/static/icon.svg">'
    '<meta http-equiv="refresh" content="0; url={0}"><p><a href="{0}">Continue</a></p></html>'
)


class Guard:
    """ASGI middleware that checks access to the web UI and adds security headers."""

    def __init__(
        self,
        pages: ASGIApp,
        host: str,
        entropy: Entropy,
        *,
        first: str = "/",
        posts: Sequence[str] = (),
    ) -> None:
        """Wrap the ASGI application `pages`, and create the one-time login URL.

        `first` is the path that the browser opens after the login. `posts` lists the path prefixes
        that accept POST.
        """
        self._posts = tuple(posts)
        self._pages = pages
        self._host = host
        self._entered = _ENTERED.format(first)
        self._one_time = entropy.token(TOKEN_BYTES).hex()
        self._used = False
        self._session = entropy.token(TOKEN_BYTES).hex()

    @property
    def address(self) -> str:
        """The one-time URL that gives a browser access to the web UI."""
        return f"http://{self._host}{ENTRY}{self._one_time}"

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check a request's access, and pass the request to the wrapped app if allowed."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        handler = self._intercept(Request(scope)) or self._pages
        await handler(scope, receive, send_with_headers)

    def _intercept(self, request: Request) -> Response | None:
        """Check access, and return None if `request` may go on to the web UI.

        Otherwise return the response to send instead. It either refuses the request or logs the
        browser in.
        """
        if request.headers.getlist("host") != [self._host]:
            return _refused(421, "this is not the address that `strongroom ui` printed")
        is_form = request.method == "POST" and request.url.path.startswith(self._posts)
        if request.method not in {"GET", "HEAD"} and not is_form:
            why = "this page changes nothing; use its commands, or `strongroom ui --edit`"
            return _refused(405, why, {"allow": "GET, HEAD"})
        if self._is_foreign(request):
            return _refused(403, "another web site sent this request; open the page itself")
        has_session = self._has_session(request)
        if request.url.path.startswith(ENTRY):
            return self._enter(request, has_session=has_session)
        if not has_session:
            return _refused(403, f"this browser has no access to this page; {_AGAIN}")
        return None

    def _is_foreign(self, request: Request) -> bool:
        origins = request.headers.getlist("origin")
        if any(origin != f"http://{self._host}" for origin in origins):
            return True
        if request.method == "POST" and not origins:
            return True
        # The one-time address may be opened from a terminal that is itself a web page.
        entering = request.url.path.startswith(ENTRY)
        site = request.headers.get("sec-fetch-site", "none")
        return site not in {"none", "same-origin"} and not entering

    def _has_session(self, request: Request) -> bool:
        return _equal(request.cookies.get(COOKIE, ""), self._session)

    def _enter(self, request: Request, *, has_session: bool) -> Response:
        if has_session:
            return HTMLResponse(self._entered)
        given = request.url.path.removeprefix(ENTRY)
        if request.method != "GET" or self._used or not _equal(given, self._one_time):
            return _refused(
                403, f"this address is wrong or was already used (it works only once); {_AGAIN}"
            )
        self._used = True
        response = HTMLResponse(self._entered)
        response.set_cookie(COOKIE, self._session, httponly=True, samesite="strict")
        return response


def _equal(given: str, expected: str) -> bool:
    return compare_digest(given.encode(), expected.encode())


def _refused(status: int, why: str, headers: Mapping[str, str] | None = None) -> Response:
    return PlainTextResponse(f"strongroom ui: {why}\n", status, headers)
