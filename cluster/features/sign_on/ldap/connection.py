"""A TLS connection to an LDAP server, which supports binds and searches.

This is the only module that imports sansldap. It takes these precautions:

- No sansldap object or exception is passed to other modules, since its `repr` can show a password.
- Nothing but the StartTLS request is sent before the server's certificate is verified.
- User names are never inserted into a filter string, which prevents LDAP injection.
- Referrals to other servers are ignored.
- Error messages never include text from the server.

Source: RFC 4511, RFC 4513, ADR 0027.
"""

import asyncio
import os
import ssl
from collections.abc import Sequence
from typing import Final, Self

import sansldap

from strongroom.cluster.features.sign_on.ldap import searches
from strongroom.cluster.features.sign_on.ldap.names import Server, escape_for_server
from strongroom.cluster.protocol.secret_bytes import SecretBytes

CONNECT_S: Final = 4.0
RESPONSE_S: Final = 5.0
RESPONSE_BYTES: Final = 1024 * 1024
"""The maximum total size of the messages in the response to one request."""
_SEQUENCE: Final = 0x30
_LONG_FORM: Final = 0x80
_MAX_LENGTH_BYTES: Final = 4
_NOT_LDAP: Final = "its response is not LDAP; ldaps:// usually has port 636, ldap:// port 389"
_NO_CLIENT_CERTIFICATE: Final = "; it must not require a client certificate, as managers send none"
_TOO_LARGE: Final = "its response is too large"
_REFUSED_BINDS: Final = frozenset(
    {
        sansldap.LDAPResultCode.INVALID_CREDENTIALS,
        # 389 Directory Server gives these for no password, a lockout and a disabled account.
        sansldap.LDAPResultCode.INAPPROPRIATE_AUTHENTICATION,
        sansldap.LDAPResultCode.CONSTRAINT_VIOLATION,
        sansldap.LDAPResultCode.UNWILLING_TO_PERFORM,
    }
)


class Decoder:
    """Decodes the bytes from an LDAP server into messages. Raises ServerFailed for bad data."""

    def __init__(self) -> None:
        self.session = sansldap.LDAPClient()
        self.pending = bytearray()

    def take_message(self) -> tuple[sansldap.LDAPMessage, int] | None:
        """Return the next LDAP message and its size, or None if it has not fully arrived."""
        size = _message_size(self.pending)
        if size is None or len(self.pending) < size:
            return None
        encoded = bytes(self.pending[:size])
        del self.pending[:size]
        try:
            # sansldap drops a message that is truncated inside, which would hide an entry.
            (message,) = self.session.receive(encoded)
        except sansldap.LDAPError, ValueError, LookupError, TypeError, RecursionError:
            raise searches.ServerFailed(
                "it ended the session, or its response cannot be read"
            ) from None
        return message, size


def _message_size(received: bytearray) -> int | None:
    """Return the size of the first LDAP message in `received`, as stated in its header.

    Returns None if the header has not fully arrived.
    """
    if len(received) <= 1:
        return None
    tag, length = received[:2]
    if tag != _SEQUENCE or length == _LONG_FORM or length > _LONG_FORM + _MAX_LENGTH_BYTES:
        raise searches.ServerFailed(_NOT_LDAP)
    header = 2 + max(0, length - _LONG_FORM)
    if len(received) < header:
        return None
    size = header + (int.from_bytes(received[2:header]) if length > _LONG_FORM else length)
    if size > RESPONSE_BYTES:
        raise searches.ResponseTooLarge(_TOO_LARGE)
    return size


class Connection(asyncio.Protocol):
    """An LDAP connection for one request at a time. Its methods raise ServerFailed on errors."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self._decoder = Decoder()
        self._transport: asyncio.Transport | None = None
        self._arrived = asyncio.Event()
        self._why_closed = ""
        self._has_bind_response = False

    @classmethod
    async def open(cls, server: Server, context: ssl.SSLContext) -> Self:
        """Connect to an LDAP server over TLS, verifying its certificate with `context`."""
        connection = cls(server)
        try:
            async with asyncio.timeout(CONNECT_S):
                await connection._connect(context)
        except BaseException as error:
            connection.close()
            if isinstance(error, OSError):
                raise searches.ServerFailed(_describe_error(error)) from None
            raise
        return connection

    async def _connect(self, context: ssl.SSLContext) -> None:
        loop, server = asyncio.get_running_loop(), self.server
        if not server.uses_start_tls:
            self._transport, _ = await loop.create_connection(
                lambda: self, server.host, server.port, ssl=context
            )
            return
        self._transport, _ = await loop.create_connection(lambda: self, server.host, server.port)
        self._decoder.session.extended_request(sansldap.ExtendedOperations.LDAP_START_TLS.value)
        response = (await self._exchange())[-1]
        if not isinstance(response, sansldap.ExtendedResponse) or response.result.result_code:
            raise searches.ServerFailed(
                "it does not offer StartTLS, and passwords are never sent without"
            )
        self._transport = await loop.start_tls(
            self._transport, self, context, server_hostname=server.host
        )
        if self._decoder.pending:
            # Anybody on the path can have sent these bytes; they would pass for the next response.
            raise searches.ServerFailed("it sent data before TLS began")

    def close(self) -> None:
        """End the connection at once."""
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Buffer the received bytes, and wake the coroutine that is waiting for a response."""
        if len(self._decoder.pending) > RESPONSE_BYTES:
            self._why_closed = _TOO_LARGE
            self.close()
        else:
            self._decoder.pending += data
        self._arrived.set()

    def connection_lost(self, _error: Exception | None) -> None:
        """Mark the connection as closed, so that any pending request fails."""
        hint = "" if self._has_bind_response else _NO_CLIENT_CERTIFICATE
        self._why_closed = self._why_closed or f"it closed the connection{hint}"
        self._arrived.set()

    async def bind(self, name: str, password: SecretBytes) -> bool:
        """Log in to the LDAP server as `name`, and return whether it accepts `password`.

        LDAP calls this a bind. The password must be valid UTF-8.
        """
        if not name or not password:
            return False  # servers take this for an anonymous bind, and report success
        self._decoder.session.bind_simple(name, password.reveal().decode())
        response = (await self._exchange())[-1]
        self._has_bind_response = True
        if not isinstance(response, sansldap.BindResponse):
            raise searches.ServerFailed(_NOT_LDAP)
        code = response.result.result_code
        if code and code not in _REFUSED_BINDS:
            raise searches.ServerFailed(f"a bind ended with {_describe_result(code)}")
        return not code

    async def search(
        self,
        base: str,
        conditions: Sequence[searches.Condition],
        attributes: Sequence[str] = (),
        *,
        subtree: bool = True,
        limit: int = 0,
    ) -> list[searches.Entry]:
        """Search below the DN `base`, and return the entries that meet all `conditions`.

        `base` itself is included. If `subtree` is false, nothing else is searched. Only the listed
        `attributes` are fetched. The list is empty if `base` does not exist.

        A positive `limit` caps the number of entries. Raises SearchFailed if the server returns an
        incomplete result, for example because of its own size limit.
        """
        self._decoder.session.search_request(
            escape_for_server(base),
            scope=sansldap.SearchScope.SUBTREE if subtree else sansldap.SearchScope.BASE,
            size_limit=limit,
            time_limit=int(RESPONSE_S),
            filter=sansldap.FilterAnd([_make_filter(condition) for condition in conditions]),
            attributes=list(attributes) or ["1.1"],  # "1.1" requests no attribute
        )
        *found, done = await self._exchange()
        if not isinstance(done, sansldap.SearchResultDone):
            raise searches.ServerFailed(_NOT_LDAP)
        entries = [
            _read_entry(message)
            for message in found
            if isinstance(message, sansldap.SearchResultEntry)
        ]
        code, codes = done.result.result_code, sansldap.LDAPResultCode
        is_enough = 0 < limit <= len(entries) and code == codes.SIZE_LIMIT_EXCEEDED
        if code and code != codes.NO_SUCH_OBJECT and not is_enough:
            raise searches.SearchFailed(f"a search ended with {_describe_result(code)}")
        return entries

    async def _exchange(self) -> list[sansldap.LDAPMessage]:
        """Send the queued LDAP request, and return all messages of the response."""
        if self._why_closed or self._transport is None or self._transport.is_closing():
            raise searches.ServerFailed(self._why_closed or "it closed the connection")
        self._transport.write(self._decoder.session.data_to_send())
        try:
            async with asyncio.timeout(RESPONSE_S):
                return await self._receive()
        except TimeoutError as error:
            raise searches.ServerFailed(_describe_error(error)) from None

    async def _receive(self) -> list[sansldap.LDAPMessage]:
        messages, total = [], 0
        while True:
            while (taken := self._decoder.take_message()) is None:
                if self._why_closed:
                    raise searches.ServerFailed(self._why_closed)
                self._arrived.clear()
                await self._arrived.wait()
            message, size = taken
            messages.append(message)
            total += size
            if total > RESPONSE_BYTES:
                raise searches.ServerFailed(_TOO_LARGE)
            if not isinstance(message, sansldap.SearchResultEntry | sansldap.SearchResultReference):
                return messages


def is_filter(text: str) -> bool:
    """Return whether a text is a valid LDAP search filter."""
    try:
        sansldap.LDAPClient().search_request(filter=_make_filter(text))
    except ValueError, LookupError, RecursionError:
        return False
    return True


def _make_filter(condition: searches.Condition) -> sansldap.LDAPFilter:
    if isinstance(condition, str):
        return sansldap.LDAPFilter.from_string(condition)
    filters = [_make_test(match) for match in condition]
    return filters[0] if len(filters) == 1 else sansldap.FilterOr(list(filters))


def _make_test(match: searches.Match) -> sansldap.LDAPFilter:
    name, value, is_negated = match
    test = sansldap.FilterPresent(name) if value is None else sansldap.FilterEquality(name, value)
    return sansldap.FilterNot(test) if is_negated else test


def _read_entry(message: sansldap.SearchResultEntry) -> searches.Entry:
    return searches.Entry(
        message.object_name,
        {attribute.name.lower(): attribute.values for attribute in message.attributes},
    )


def _describe_result(code: sansldap.LDAPResultCode) -> str:
    return f"result {int(code)}, {code.name.lower().replace('_', ' ')}"


def _describe_error(error: OSError) -> str:
    match error:
        case ssl.SSLCertVerificationError():
            return f"its certificate is not trusted: {error.verify_message.rstrip('.')}"
        case ssl.SSLError() | ConnectionResetError():
            return "TLS failed; ldaps:// usually has port 636, ldap:// port 389"
        case TimeoutError():
            return "no response in time"
        case OSError(errno=int(number)) if number > 0:
            return os.strerror(number).lower()
        case _:
            return (error.strerror or "no connection").lower()
