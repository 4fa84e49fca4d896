"""An HTTPS server on loopback that receives hook calls, with its own certificate authority."""

import contextlib
import ssl
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

PEM = serialization.Encoding.PEM


class Authority:
    """A certificate authority for external test servers, independent of the cluster's CAs."""

    def __init__(self, name: str = "third party", parent: Authority | None = None) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = _build_name(name)
        self.parent = parent
        issuer = parent or self
        self.certificate = (
            issuer._start_certificate(self.name, self.key)
            .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
            .add_extension(_build_key_usage(signs=True), critical=True)
            .sign(issuer.key, hashes.SHA256())
        )

    def issue(self, directory: Path, name: str, *, server: bool) -> tuple[Path, Path]:
        """Write a certificate for loopback and its key; return both files."""
        key = ec.generate_private_key(ec.SECP256R1())
        purpose = ExtendedKeyUsageOID.SERVER_AUTH if server else ExtendedKeyUsageOID.CLIENT_AUTH
        issuer = self.key.public_key()
        leaf = (
            self._start_certificate(_build_name(name), key)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_build_key_usage(signs=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer), critical=False
            )
            .add_extension(
                x509.SubjectAlternativeName([x509.IPAddress(IPv4Address("127.0.0.1"))]),
                critical=False,
            )
            .sign(self.key, hashes.SHA256())
        )
        chain, private = directory / f"{name}.crt", directory / f"{name}.key"
        issuing = self.certificate.public_bytes(PEM) if self.parent else b""
        chain.write_bytes(leaf.public_bytes(PEM) + issuing)
        private.touch(0o600)
        private.write_bytes(
            key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
        return chain, private

    def write(self, directory: Path) -> Path:
        """Write the authority's certificate."""
        path = directory / "ca.crt"
        path.write_bytes(self.certificate.public_bytes(PEM))
        return path

    def write_der(self, directory: Path) -> Path:
        """Write the CA's certificate in DER format, as Windows exports it."""
        path = directory / "ca.cer"
        path.write_bytes(self.certificate.public_bytes(serialization.Encoding.DER))
        return path

    def _start_certificate(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey
    ) -> x509.CertificateBuilder:
        now = datetime.now(UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self.name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(minutes=5))
            .not_valid_after(now + timedelta(hours=1))
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
        )


def read_system_ca_bundle() -> bytes:
    """Return this machine's CA certificates."""
    paths = (Path("/etc/ssl/certs/ca-certificates.crt"), Path("/etc/pki/tls/certs/ca-bundle.crt"))
    return next(path for path in paths if path.exists()).read_bytes()


@dataclass
class ReceivedRequests:
    """The body, idempotency key, path and client subject of each request to the endpoint."""

    bodies: list[bytes] = field(default_factory=list)
    keys: list[str] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    subjects: list[str] = field(default_factory=list)


@contextlib.contextmanager
def serve_hook_endpoint(
    directory: Path, authority: Authority, choose_status: Callable[[], int]
) -> Iterator[tuple[str, ReceivedRequests]]:
    """Run an HTTPS server that requires client certificates; yield its URL and its requests."""
    chain, key = authority.issue(directory, "server", server=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain, key)
    context.load_verify_locations(authority.write(directory))
    context.verify_mode = ssl.CERT_REQUIRED
    received = ReceivedRequests()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            assert isinstance(self.connection, ssl.SSLSocket)
            certificate = self.connection.getpeercert()
            assert certificate is not None
            received.subjects.append(str(certificate["subject"]))
            received.bodies.append(self.rfile.read(int(self.headers["content-length"])))
            received.keys.append(self.headers["idempotency-key"])
            received.paths.append(self.path)
            self.send_response(choose_status())
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002  # its name
            """Suppress the HTTP server's request log."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    server.handle_error = lambda *_: None  # type: ignore[method-assign]  # refused handshakes
    server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    try:
        yield f"https://127.0.0.1:{server.server_port}", received
    finally:
        server.shutdown()
        server.server_close()
        thread.join(30)


def _build_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _build_key_usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )
