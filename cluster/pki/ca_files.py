"""Reads CA files, and builds TLS client contexts that verify servers outside the cluster.

Examples are LDAP servers, identity providers and hook endpoints. As in curl, every certificate in a
CA file is trusted, even if it is not a root. Host names and validity dates are always checked. Any
private key in the file is discarded. Source: RFC 7468, RFC 2315.
"""

import re
import ssl
import warnings
from base64 import b64decode
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.host.system_calls import memory_file_with
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import refuse_nul_bytes

CA_FILE_BYTES: Final = 4 * 1024 * 1024
_PLAIN: Final = "CERTIFICATE"
_TRUSTED: Final = "TRUSTED CERTIFICATE"
"""The PEM label of OpenSSL's own format, which also says what a certificate is trusted for."""
_TRUSTED_FOR_SERVERS: Final = bytes.fromhex("300c 300a 0608 2b06010505070301")
_SIGNED_DATA: Final = re.compile(
    rb"\x30.{1,5}\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02", re.DOTALL
)
"""Matches the start of binary PKCS #7 data.

The PEM label cannot identify PKCS #7, because Windows labels such data as CERTIFICATE.
"""
_DER_STARTS: Final = (b"\x30\x80", b"\x30\x81", b"\x30\x82", b"\x30\x83")
_BLOCK: Final = re.compile(
    rb"(?:^|(?<=[\r\n])|(?<=-----))(?:[ \t]|\xef\xbb\xbf)*+"
    rb"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE|PKCS7|PKCS #7 SIGNED DATA|CMS)-----"
    rb"([^-]*)(-----END \1-----)?"
)
"""Matches a PEM certificate block at the start of a line or directly after another block.

A commented-out block does not match. The search works on bytes, because a bundle is often joined
from several files, each with its own byte-order mark, or with comments in its own encoding.
"""
_ADVICE: Final = "give the certificate of the server's CA as PEM, DER or PKCS #7"


def read_authorities(content: bytes, what: str) -> str:
    """Extract the certificates from a CA file's `content`, and return them as PEM.

    Raises InvalidRequest if the file is unusable. `what` describes the file in the error message.
    """
    if not content.strip():
        raise InvalidRequest(f"{what} is empty; {_ADVICE}")
    if len(content) > CA_FILE_BYTES:
        raise InvalidRequest(f"{what} is larger than {CA_FILE_BYTES // 1024**2} MiB; {_ADVICE}")
    is_der = content.startswith(_DER_STARTS)
    if not is_der:
        refuse_nul_bytes(content, what)
    try:
        authorities = _read_der(content) if is_der else _read_pem(content)
        if authorities:
            tls_context(authorities)
    except ValueError, InvalidRequest:
        raise InvalidRequest(f"{what} is damaged or in another format; {_ADVICE}") from None
    if not authorities:
        raise InvalidRequest(f"{what} holds no certificate; {_ADVICE}")
    return authorities


def tls_context(authorities: str) -> ssl.SSLContext:
    """Return a TLS client context that trusts the PEM certificates in `authorities`.

    If `authorities` is empty, the system's default CAs are trusted. Raises InvalidRequest if the
    certificates cannot be read.
    """
    # The flags of `ssl.create_default_context` depend on the version of Python.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    if not authorities:
        context.load_default_certs()
        return context
    try:
        # `cadata` would skip certificates in OpenSSL's form.
        with memory_file_with("authorities", authorities.encode()) as descriptor:
            context.load_verify_locations(cafile=f"/proc/self/fd/{descriptor}")
    except ssl.SSLError, ValueError:
        raise InvalidRequest(f"the CA certificates cannot be read; {_ADVICE}") from None
    return context


def mark_trust_anchors(authorities: str) -> bytes:
    """Return the PEM certificates in `authorities` as a CA file for programs such as psql.

    OpenSSL normally rejects a CA whose issuer is missing from the file. The PEM label TRUSTED
    CERTIFICATE overrides that, but other TLS libraries skip blocks with this label. Such a CA
    therefore appears twice. The labelled copy comes first, because OpenSSL uses the first copy.
    """
    context = tls_context(authorities)
    try:
        descriptions = context.get_ca_certs()
    except ssl.SSLError, ValueError:  # a name that is not text; whole chains still work
        return authorities.encode()
    described = dict(zip(context.get_ca_certs(binary_form=True), descriptions, strict=True))
    subjects = [fields["subject"] for fields in described.values()]
    without_root = {der for der, fields in described.items() if fields["issuer"] not in subjects}
    marked = (
        _encode(der + _TRUSTED_FOR_SERVERS, _TRUSTED)
        for label, der in _find_blocks(authorities.encode())
        if label == _PLAIN and der in without_root
    )
    return ("".join(marked) + authorities).encode()


def _read_pem(content: bytes) -> str:
    certificates = []
    for label, der in _find_blocks(content):
        if _SIGNED_DATA.match(der):
            certificates.append(_read_der(der))
        else:
            # Left to OpenSSL, which takes old roots that `cryptography` does not.
            certificates.append(_encode(der, _TRUSTED if label == _TRUSTED else _PLAIN))
    return "".join(certificates)


def _find_blocks(content: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the label and decoded bytes of each PEM certificate block in `content`.

    Raises ValueError if a block is malformed.
    """
    for label, body, end in _BLOCK.findall(content):
        if not end:
            raise ValueError("a block has no end")
        yield label.decode(), b64decode(b"".join(body.split()), validate=True)


def _read_der(der: bytes) -> str:
    """Convert a DER certificate or PKCS #7 bundle to PEM. Raises ValueError if it is invalid."""
    # Slow to import, and most files are PEM.
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import InternalError, UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs7  # noqa: PLC0415

    try:
        with warnings.catch_warnings(action="ignore"):  # of BER, and of roots with serial number 0
            if _SIGNED_DATA.match(der):
                certificates = pkcs7.load_der_pkcs7_certificates(der)
            else:
                certificates = [x509.load_der_x509_certificate(der)]
    except InternalError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise ValueError("not certificates") from None
    return "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in certificates)


def _encode(der: bytes, label: str) -> str:
    return ssl.DER_cert_to_PEM_cert(der).replace(f" {_PLAIN}-", f" {label}-")
