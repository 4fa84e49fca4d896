"""Fuzz targets for LDAP responses, and for the names, filters and URLs that admins type."""

from typing import Final

import sansldap

from strongroom.cluster.features.sign_on.ldap import connection, names
from strongroom.cluster.features.sign_on.ldap.connection import Decoder
from strongroom.cluster.features.sign_on.ldap.searches import ServerFailed
from strongroom.cluster.features.sign_on.ldap.states import active_directory, marks
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.search.fuzz.networked import feed_text
from tests.search.fuzz.target import CANARY, Target


def _open_searches() -> Decoder:
    """Return an LDAP decoder with three requests outstanding, so that it accepts responses.

    The requests are two searches (message ids 1 and 2) and StartTLS (id 3).
    """
    decoder = Decoder()
    decoder.session.search_request()
    decoder.session.search_request()
    decoder.session.extended_request(sansldap.ExtendedOperations.LDAP_START_TLS.value)
    return decoder


def _fuzz_responses(data: bytes) -> None:
    decoder = _open_searches()
    decoder.pending += data
    while (taken := decoder.take_message()) is not None:
        message = taken[0]
        if isinstance(message, sansldap.SearchResultEntry):
            entry = connection._read_entry(message)
            names.normalise_dn(entry.dn)
            marks.why_ended(entry, 1.8e9)
            active_directory.why_ended(entry, 1.8e9)
        elif hasattr(message, "result"):
            connection._describe_result(message.result.result_code)
    if decoder.pending:
        raise ServerFailed("incomplete")


def _build_seeds() -> tuple[bytes, ...]:
    server = sansldap.LDAPServer()
    server.receive(_open_searches().session.data_to_send())
    values = {"userAccountControl": b"512", "accountExpires": b"0", "uid": CANARY}
    values |= {"pwdEndTime": b"20990101000000.5+0130", "shadowExpire": b"-1"}
    attributes = [sansldap.PartialAttribute(name, [value]) for name, value in values.items()]
    server.search_result_entry(1, "CN=Lovelace\\, Ada,DC=example", attributes)
    server.search_result_reference(1, ["ldap://example.org/CN=Configuration"])
    server.search_result_done(1, controls=[sansldap.PagedResultControl(False, 1, b"cookie")])
    found = server.data_to_send()
    server.search_result_done(2, sansldap.LDAPResultCode.SIZE_LIMIT_EXCEEDED, "", CANARY.decode())
    server.extended_response(3, "1.3.6.1.4.1.1466.20037", b"value")
    return found, server.data_to_send(), bytes.fromhex("300c 020103 6107 0a0131 0400 0400")


def _fuzz_dn(typed: str) -> None:
    normal = names.normalise_dn(typed)
    if normal is None:
        raise InvalidRequest
    assert names.normalise_dn(normal) == normal
    assert (
        names.normalise_dn(sent := names.escape_for_server(normal)) == normal
        or len(sent) > names.MAX_DN
    )
    assert not (parent := names.parent_of(normal)) or names.is_within(normal, parent)


def _fuzz_filter(typed: str) -> None:
    if not connection.is_filter(typed):
        raise InvalidRequest


TARGETS: Final = (
    Target(
        "ldap-response",
        _fuzz_responses,
        _build_seeds(),
        (ServerFailed,),
        words=tuple(map(bytes.fromhex, ("3080", "3084", "0200", "0a00", "a300", "a000", "1f81"))),
    ),
    Target(
        "ldap-dn",
        feed_text(_fuzz_dn),
        (b"CN=c4n4ry77\\2C a+uid=\\ b,DC=x",),
        words=(b"\\", b",", b" "),
    ),
    Target(
        "ldap-filter",
        feed_text(_fuzz_filter),
        (b"(&(a=c4n4ry77*)(!(b:1.2:=\\2a)))",),
        words=(b"(", b")"),
    ),
    Target("ldap-url", feed_text(names.parse_server), (b"ldaps://c4n4ry77:1", b"ldap://[::1]/")),
)
