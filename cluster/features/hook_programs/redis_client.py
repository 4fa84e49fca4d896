"""Sends commands to Redis, in a new connection each time, and reads the responses (RESP2)."""

import asyncio
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.features.hook_programs.login import CLEARTEXT, Login, Outcome
from strongroom.cluster.features.hook_programs.passwords import encode_password
from strongroom.cluster.features.hook_programs.server import MANUAL, Server
from strongroom.cluster.pki.ca_files import tls_context
from strongroom.cluster.pki.tls import load_chain
from strongroom.cluster.protocol.errors import HookFailed

_STRING_BYTES: Final = 16 * 1024 * 1024
_ELEMENTS: Final = 100_000
_DEPTH: Final = 8
_REASONS: Final = {
    "WRONGPASS": "the password of user {user} is wrong",
    "NOAUTH": "the server wants a password; name its password_file",
    "NOPERM": "user {user} lacks a right, see " + MANUAL,
    "DENIED": "the server is in protected mode",
}


@dataclass(frozen=True, slots=True)
class ErrorResponse:
    """The code of a Redis error. The message is dropped, because it could quote a password."""

    code: str


type Command = Sequence[str]
type Response = str | list[Response] | ErrorResponse | None


async def execute(server: Server, *commands: Command) -> list[Response]:
    """Run commands as the hook's user. Raises HookFailed if any response is an error."""
    return [_require_success(server, response) for response in await attempt(server, *commands)]


async def attempt(server: Server, *commands: Command) -> list[Response]:
    """Run Redis commands and return all responses, including error responses.

    Raises HookFailed if the hook cannot connect or log in.
    """
    encoded = [[part.encode() for part in command] for command in commands]
    if server.password is None:
        return await _exchange(server, None, encoded)
    login = [b"AUTH", server.user.encode(), server.password.reveal()]
    return await _exchange(server, login, encoded)


async def log_in(server: Server, password: str) -> Login:
    """Try to log in as `server.account` with `password`.

    Redis's AUTH sends the password unhashed, so the login is skipped unless
    `server.may_send_password` is true.
    """
    if not server.may_send_password:
        return CLEARTEXT
    command = [b"AUTH", server.account.encode(), encode_password(password)]
    (response,) = await _exchange(server, None, [command])
    if response == ErrorResponse("WRONGPASS"):
        return Login(Outcome.WRONG_PASSWORD, f"wrong password, or user {server.account} is off")
    _require_success(server, response)
    return Login(Outcome.ACCEPTED)


def strings_of(response: Response) -> list[str]:
    """Return the strings in a Redis array response, or an empty list for any other response."""
    return (
        [item for item in response if isinstance(item, str)] if isinstance(response, list) else []
    )


def fields_of(response: Response) -> dict[str, Response]:
    """Return an array of alternating names and values as a dictionary."""
    parts = response if isinstance(response, list) else []
    return {str(name): value for name, value in zip(parts[::2], parts[1::2], strict=False)}


def _require_success(server: Server, response: Response) -> Response:
    if isinstance(response, ErrorResponse):
        known = _REASONS.get(response.code, "").format(user=server.user)
        raise HookFailed(f"Redis refused the change: {known or f'error {response.code}'}")
    return response


async def _exchange(
    server: Server, login: Sequence[bytes] | None, commands: Sequence[Sequence[bytes]]
) -> list[Response]:
    try:
        reader, writer = await _connect(server)
        try:
            if login is not None:
                # Alone: after a refused login, the commands would run as the default user.
                writer.write(_encode(login))
                _require_success(server, await _read_response(reader))
            writer.write(b"".join(map(_encode, commands)))
            return [await _read_response(reader) for _command in commands]
        finally:
            writer.transport.abort()
    except ssl.SSLCertVerificationError as error:
        raise HookFailed(
            f"the certificate of Redis does not verify ({error.verify_message})"
        ) from None
    except (OSError, EOFError) as error:
        reason = getattr(error, "strerror", None) or "the connection broke off"
        is_tls_refusal = not isinstance(error, ConnectionRefusedError) and server.authorities
        if is_tls_refusal and server.client_certificate is None:
            reason += "; if it requires a client certificate, set certificate_file and key_file"
        raise HookFailed(f"Redis was not reached: {reason}") from None
    except ValueError, asyncio.LimitOverrunError:
        raise HookFailed("the server at the hook's address does not respond like Redis") from None


async def _connect(server: Server) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    if server.is_socket:
        return await asyncio.open_unix_connection(server.host)
    context = None
    if server.authorities is not None:
        context = tls_context(server.authorities)
        if server.client_certificate is not None:
            chain, key = server.client_certificate
            load_chain(context, chain, key.reveal())
    return await asyncio.open_connection(server.host, server.port, ssl=context)


async def _read_response(reader: asyncio.StreamReader, depth: int = 0) -> Response:
    """Read one response. Raises ValueError if it is malformed or too large."""
    line = (await reader.readuntil(b"\r\n"))[:-2].decode("ascii", "replace")
    kind, rest = line[:1], line[1:]
    if kind in {"+", ":"}:
        return rest
    if kind == "-":
        return ErrorResponse("".join(filter(str.isalpha, rest.partition(" ")[0][:20])))
    size = int(rest)
    if size < 0:
        return None
    if kind == "$" and size <= _STRING_BYTES:
        return (await reader.readexactly(size + 2))[:-2].decode(errors="replace")
    if kind == "*" and size <= _ELEMENTS and depth < _DEPTH:
        return [await _read_response(reader, depth + 1) for _element in range(size)]
    raise ValueError


def _encode(command: Sequence[bytes]) -> bytes:
    parts = (b"$%d\r\n%s\r\n" % (len(part), part) for part in command)
    return b"*%d\r\n" % len(command) + b"".join(parts)
