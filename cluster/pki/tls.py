"""TLS contexts for servers and clients, and the identity in a verified certificate.

In mutual TLS, each side proves its identity with a certificate. The usual TLS settings would be too
permissive, so the contexts differ in three ways:

- They trust the control CA directly (VERIFY_X509_PARTIAL_CHAIN). Trusting the root CA would also
  let in the certificates of services.
- Clients check the server's SPIFFE id in place of its host name (`peer_identity_of_server`).
- Session tickets are off, because a resumed session skips the check of the client's certificate.

Only TLS 1.3 is allowed. The certificates of removed nodes and operators still pass the handshake,
so `control.callers` rejects their requests and `api.peer` closes their connections.

Every command loads this module, so the slow import of `cryptography` must stay inside functions.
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
"""The maximum number of message exchanges in a rehearsal. TLS 1.3 needs three.

A rehearsal is a handshake in memory that tests a new TLS context before it is used.
"""


def server_context(
    chain_pem: bytes, key_pem: bytes, client_cas_der: Sequence[bytes] | None
) -> ssl.SSLContext:
    """Return a TLS context for a server.

    `chain_pem` contains the server's certificate, followed by its intermediate CA. Clients must
    present a certificate from a CA in `client_cas_der`. If that argument is None, clients need no
    certificate. Raises InvalidRequest if `key_pem` does not match the server's certificate.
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
    """Return a TLS context for connecting to managers, with an optional client certificate.

    The context does not check host names. Call `peer_identity_of_server` on every connection to
    verify the manager's SPIFFE id instead.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _harden(context)
    context.check_hostname = False
    _trust(context, control_cas_der)
    if chain_pem is not None and key_pem is not None:
        load_chain(context, chain_pem, key_pem)
    return context


def unverified_context() -> ssl.SSLContext:
    """Return a TLS client context that does not verify the server.

    Use it only to download the cluster's CA certificates, which are then checked against a known
    digest.
    """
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
    """Load a certificate chain and its private key into `context` without writing to disk.

    A memfd is used, because the `ssl` module can load a private key only from a path.
    """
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
    """Return the server's SPIFFE id, or raise PermissionDenied if the server is not a manager.

    The manager must belong to `trust_domain`.
    """
    return manager_identity(connection.getpeercert(), trust_domain)


@functools.lru_cache(maxsize=4_096)
def caller_from_der(der: bytes) -> Caller:
    """Return the `Caller` identified by `der`, a client certificate that TLS has verified.

    It must be a leaf certificate for client authentication, with exactly one SPIFFE id. Otherwise
    Unauthenticated is raised. Results are cached, because parsing would slow each session's start
    by about 10 %.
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
    """Return a CA certificate's subject key identifier in hex, the format of `Caller.issuer`."""
    from cryptography import x509  # noqa: PLC0415  # as above

    extensions = x509.load_der_x509_certificate(authority_der).extensions
    return extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()


def _read_leaf_identity(leaf: x509.Certificate) -> SpiffeId:
    """Return the SPIFFE id in the client certificate `leaf`.

    Raises InvalidRequest or an exception in `csr.UNREADABLE` if `leaf` is not a valid client
    certificate.
    """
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
    """Lets a running server change its TLS context without closing open connections.

    A listener's `SSLContext` cannot be replaced, yet a manager must renew its certificate. The
    listener therefore keeps its first context (`front`). An SNI callback switches each new
    connection to the latest context.

    All contexts must have the same verification flags, because OpenSSL does not switch the flags.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self.front = context
        self._current = context
        context.sni_callback = self._switch_to_current

    def reload(
        self, context: ssl.SSLContext, rehearsal_client: ssl.SSLContext, trust_domain: str
    ) -> SpiffeId:
        """Use `context` for new TLS connections, and return the identity in its certificate.

        The manager first tests `context` with an in-memory handshake to itself. `rehearsal_client`
        is the client side of that test. A failure raises InvalidRequest or PermissionDenied, and
        leaves the old context in use.

        Call this method on the event loop's thread.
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
    """Run an in-memory TLS handshake between two contexts, and return the identity of `server`.

    Raises InvalidRequest if the handshake fails, and PermissionDenied if the server is not a
    manager.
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
