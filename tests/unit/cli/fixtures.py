"""Fixtures that run `strongroom` in this process, against managers with canned responses."""

import base64
import io
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.cli.main import main
from strongroom.cluster.client.context_files import Context, ContextFiles, Settings
from strongroom.cluster.pki.ca import issue_leaf
from strongroom.cluster.pki.csr import check_csr
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.authority import ClusterAuthority, Credential
from tests.unit.cli.canned import Canned, admin_manager, tls_manager


@dataclass
class CommandResult:
    """A finished command's exit code, standard output and standard error."""

    code: int
    out: str
    err: str


Run = Callable[..., CommandResult]


@pytest.fixture(scope="session")
def authority() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A temporary configuration directory for `strongroom`, so that tests never read or change the
    real user's saved cluster addresses and credentials.
    """
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.delenv("STRONGROOM_CONTEXT", raising=False)
    return tmp_path / "config" / "strongroom"


@pytest.fixture
def files(home: Path) -> ContextFiles:
    return ContextFiles(Settings(home, None))


@pytest.fixture
def run(home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """A function that runs a command in this process: `run("secret", "ls", stdin=b"...")`."""

    def run_command(*words: str, stdin: bytes = b"") -> CommandResult:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        try:
            code = main(words)
        except SystemExit as end:
            code = int(end.code or 0)
        out, err = capsys.readouterr()
        return CommandResult(int(code), out, err)

    return run_command


@pytest.fixture
def manager(authority: ClusterAuthority) -> Iterator[Canned]:
    """A fake manager with canned responses, which requires a client certificate."""
    served = authority.issue(Kind.MANAGER, "m1")
    context = server_context(served.chain_pem, served.key_pem, authority.control_der)
    with tls_manager(context) as canned:
        yield canned


@pytest.fixture
def second_manager(authority: ClusterAuthority) -> Iterator[Canned]:
    served = authority.issue(Kind.MANAGER, "m2")
    context = server_context(served.chain_pem, served.key_pem, authority.control_der)
    with tls_manager(context) as canned:
        yield canned


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[Canned]:
    """A fake manager with canned responses, which listens on an admin socket."""
    with admin_manager(tmp_path / "admin.sock") as canned:
        yield canned


def build_client_context(
    authority: ClusterAuthority,
    endpoints: tuple[str, ...],
    *,
    name: str = "lab",
    credential: Credential | None = None,
    renew_in_s: float = 600.0,
    ends_in_s: float = 3600.0,
) -> Context:
    """Return a client context with which the admin `alice` connects to `endpoints`."""
    held = credential or authority.issue(Kind.OPERATOR, "alice")
    now_s = authority.clock.now_s()
    return Context(
        name=name,
        operator="alice",
        role="admin",
        trust_domain=authority.trust_domain,
        endpoints=endpoints,
        chain_pem=held.chain_pem.decode(),
        control=tuple(base64.b64encode(der).decode() for der in authority.control_der),
        renew_at=now_s + renew_in_s,
        not_after=now_s + ends_in_s,
        key_pem=SecretBytes(held.key_pem),
    )


@pytest.fixture
def context(authority: ClusterAuthority, files: ContextFiles, manager: Canned) -> Context:
    """A client context (cluster address and credentials) for the admin `alice`. It is saved to
    disk, so the test's commands connect to the fake manager.
    """
    context = build_client_context(authority, (manager.endpoint,))
    files.save(context)
    return context


def enter_dev(context: Context, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make later commands behave as if they ran inside a `strongroom dev` shell whose files are in
    `directory`. They connect with the cluster address and credentials in `context`.
    """
    ContextFiles(Settings(directory / dev_paths.CONTEXTS, None)).save(context)
    monkeypatch.setenv(dev_paths.VARIABLE, str(directory))


def build_enrolment_reply(
    authority: ClusterAuthority, csr: str, endpoint: str, subject: str = "alice"
) -> dict[str, Any]:
    """Return a manager's response to an operator's certificate request."""
    key = check_csr(base64.b64decode(csr))
    identity = SpiffeId(authority.trust_domain, Kind.OPERATOR, subject)
    leaf = issue_leaf(
        authority.control, key, identity, timedelta(days=30), authority.clock, authority.entropy
    )
    chain = [leaf.public_bytes(Encoding.DER), *authority.control_der]
    return {
        "name": subject,
        "role": "admin",
        "trust_domain": authority.trust_domain,
        "certificate_chain": [base64.b64encode(der).decode() for der in chain],
        "bundle": msgspec.to_builtins(authority.bundle()),
        "managers": [endpoint],
        "join_addresses": ["127.0.0.1:7444"],
    }
