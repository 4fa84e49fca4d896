"""TLS contexts for servers and clients, and the identity in a verified certificate.

In mutual TLS, each side proves who it is with a certificate. The usual settings would accept too
much here, so the contexts differ from them in three ways:

- They trust the control authorities, never the root, because with the root a service's certificate
  would pass too. VERIFY_X509_PARTIAL_CHAIN lets a chain end at such an intermediate.
- Clients check the server's SPIFFE id in place of its host name (`peer_identity_of_server`).
- Session tickets are off, because a resumed session skips the check of the client's certificate.

Only TLS 1.3 is spoken. TLS knows nothing of removed nodes and operators: `control.callers` refuses
their requests, and `api.peer` closes their connections.

This module must not import `cryptography` at the top: it is slow to import, and every command needs
`client_context`.
"""

import functools
import os
import ssl
from collections.abc import Sequence
from typing import TYPE_CHECKING

from strongroom.cluster.host.system_calls import create_memory_file
from strongroom.cluster.protocol.errors import InvalidRequest, Unauthenticated
from strongroom.cluster.protocol.identity import Caller, SpiffeId, manager_identity

if TYPE_CHECKING:
    from cryptography import x509

_REHEARSAL_ROUNDS = 8
"""The most rounds of a test handshake in memory; TLS 1.3 needs three."""


def server_context(
    chain_pem: bytes, key_pem: bytes, client_cas_der: Sequence[bytes] | None
) -> ssl.SSLContext:
    """Return a server context; with `client_cas_der`, clients must present a certificate.

    `chain_pem` holds the leaf, then its intermediate. Raises InvalidRequest if chain and key do not
    match.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _harden(context)
    context.num_tickets = 0
    load_chain(context, chain_pem, key_pem)
    if client_cas_der is not None:
        _trust(context, client_cas_der)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def client_context(
    control_cas_der: Sequence[bytes], chain_pem: bytes | None = None, key_pem: bytes | None = None
) -> ssl.SSLContext:
    """Return a client context for managers, with the client's certificate if given.

    It does not check host names: call `peer_identity_of_server` on every connection, which checks
    the manager's SPIFFE id.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _harden(context)
    context.check_hostname = False
    _trust(context, control_cas_der)
    if chain_pem is not None and key_pem is not None:
        load_chain(context, chain_pem, key_pem)
    return context


def unverified_context() -> ssl.SSLContext:
    """Return a context that accepts any server, only for a trust bundle verified by its digest."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _harden(context)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _harden(context: ssl.SSLContext) -> None:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    context.verify_flags |= ssl.VERIFY_X509_STRICT


def _trust(context: ssl.SSLContext, authorities_der: Sequence[bytes]) -> None:
    if not authorities_der:
        raise InvalidRequest("a TLS context needs at least one trusted authority")
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=b"".join(authorities_der))


def load_chain(context: ssl.SSLContext, chain_pem: bytes, key_pem: bytes) -> None:
    """Load chain and key through anonymous memory: `ssl` loads a key only from a path."""
    content = key_pem.rstrip() + b"\n" + chain_pem
    descriptor = create_memory_file("tls")
    try:
        os.pwrite(descriptor, content, 0)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    except ssl.SSLError:
        raise InvalidRequest("the private key does not match the certificate chain") from None
    finally:
        os.pwrite(descriptor, bytes(len(content)), 0)
        os.close(descriptor)


def peer_identity_of_server(
    connection: ssl.SSLSocket | ssl.SSLObject, trust_domain: str
) -> SpiffeId:
    """Return the manager that a connection leads to, or raise PermissionDenied."""
    return manager_identity(connection.getpeercert(), trust_domain)


@functools.lru_cache(maxsize=4_096)
def caller_from_der(der: bytes) -> Caller:
    """Return the caller in a client's leaf, whose chain and dates TLS has verified.

    The result is cached, because parsing a certificate takes a tenth of a session's start.
    Raises Unauthenticated if the leaf is an authority, is not for clients, or does not have exactly
    one URI name with a SPIFFE id.
    """
    # Imported here, because `client_context` must load fast.
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives import hashes  # noqa: PLC0415

    from strongroom.cluster.pki.csr import UNREADABLE, public_key_digest  # noqa: PLC0415

    try:
        leaf = x509.load_der_x509_certificate(der)
        identity = _read_leaf_identity(leaf)
        key_digest = public_key_digest(leaf.public_key())
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    except (*UNREADABLE, InvalidRequest):
        raise Unauthenticated from None
    return Caller(
        identity=identity,
        serial=leaf.serial_number,
        fingerprint=leaf.fingerprint(hashes.SHA256()).hex(),
        not_after_s=leaf.not_valid_after_utc.timestamp(),
        key_digest=key_digest,
        issuer=(issuer.key_identifier or b"").hex(),
    )


def key_id_of(authority_der: bytes) -> str:
    """Return an authority's key id, as `Caller.issuer` has it."""
    from cryptography import x509  # noqa: PLC0415  # as above

    extensions = x509.load_der_x509_certificate(authority_der).extensions
    return extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()


def _read_leaf_identity(leaf: "x509.Certificate") -> SpiffeId:
    """Return the identity of a client leaf, or raise what `caller_from_der` catches."""
    from cryptography import x509  # noqa: PLC0415  # as above
    from cryptography.x509.oid import ExtendedKeyUsageOID  # noqa: PLC0415

    extensions = leaf.extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uses = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    constraints = extensions.get_extension_for_class(x509.BasicConstraints).value
    if constraints.ca or ExtendedKeyUsageOID.CLIENT_AUTH not in uses:
        raise ValueError("not a client's certificate")
    (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    return SpiffeId.parse(uri)


class LiveContext:
    """A server context whose certificate and authorities can be replaced; open connections stay.

    A listener gets its context once, but a manager renews its certificate while it runs. So the
    listener keeps `front`, whose callback gives each new handshake the current context. OpenSSL
    still uses the verification flags of `front`, so a new context must have the same ones.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self.front = context
        self._current = context
        context.sni_callback = self._switch_to_current

    def reload(
        self, context: ssl.SSLContext, rehearsal_client: ssl.SSLContext, trust_domain: str
    ) -> SpiffeId:
        """Make `context` the current one and return its identity; call it on the loop's thread.

        First it runs a complete handshake with `rehearsal_client` in memory (a client with the
        manager's own certificate), so that a broken context never replaces a working one. If that
        fails, it raises InvalidRequest or PermissionDenied and keeps the old context.
        """
        if (context.verify_mode, context.verify_flags, context.num_tickets) != (
            self.front.verify_mode,
            self.front.verify_flags,
            self.front.num_tickets,
        ):
            raise InvalidRequest("a live TLS context cannot change how it verifies clients")
        identity = try_handshake(context, rehearsal_client, trust_domain)
        self._current = context
        return identity

    def _switch_to_current(
        self, connection: ssl.SSLObject, _server_name: str | None, _front: ssl.SSLContext
    ) -> None:
        connection.context = self._current


def try_handshake(server: ssl.SSLContext, client: ssl.SSLContext, trust_domain: str) -> SpiffeId:
    """Return the identity of `server` after a handshake with `client` in memory.

    Raises InvalidRequest if one refuses the other, PermissionDenied if the server is not a manager.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_end = server.wrap_bio(to_server, to_client, server_side=True)
    client_end = client.wrap_bio(to_client, to_server)
    done = False
    try:
        for _ in range(_REHEARSAL_ROUNDS):
            # The client finishes first; only the server's side shows that it accepted the client.
            client_done = _continue_handshake(client_end)
            done = _continue_handshake(server_end) and client_done
            if done:
                break
    except ssl.SSLError as error:
        raise InvalidRequest(
            f"the new TLS context fails a test handshake: {error.reason}"
        ) from None
    if not done:
        raise InvalidRequest("the new TLS context does not finish a test handshake")
    return peer_identity_of_server(client_end, trust_domain)


def _continue_handshake(end: ssl.SSLObject) -> bool:
    try:
        end.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True
