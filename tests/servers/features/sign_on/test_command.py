"""`operator login` against a manager and a provider with canned responses."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strongroom.cluster.client.context_files import ContextFiles
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.servers.id_tokens import SigningProvider, signing_provider
from tests.unit.cli.canned import Canned, ReceivedRequest, tls_manager
from tests.unit.cli.fixtures import (
    Run,
    authority,
    build_client_context,
    build_enrolment_reply,
    context,
    files,
    home,
    manager,
    run,
)

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures

CODE = {"device_code": "d", "user_code": "ABCD", "verification_uri": "https://x", "interval": 0}


@pytest.fixture
def provider(tmp_path: Path) -> Iterator[SigningProvider]:
    with signing_provider(tmp_path) as provider:
        provider.replies = [CODE, {"id_token": "c4n4ry"}] * 4
        yield provider


@pytest.fixture
def cluster(authority: ClusterAuthority, provider: SigningProvider) -> Iterator[Canned]:
    """Yield a fake manager that drops its response to the first login request, and then issues a
    certificate for the user bob.
    """
    served = authority.issue(Kind.MANAGER, "m1")
    offer = {
        "issuer": provider.issuer,
        "client_id": "strongroom",
        "claims": ["email", "groups"],
        "authorities": provider.authorities,
        "device_codes": True,
        "port": 0,
    }
    with tls_manager(server_context(served.chain_pem, served.key_pem, None)) as canned:
        canned.on("GET /v1/ca", (200, msgspec.to_builtins(authority.bundle())))
        canned.on("GET /v1/login", (200, offer))
        canned.on("POST /v1/login", (0, None), build_login_handler(authority, "bob"))
        yield canned


def build_login_handler(authority: ClusterAuthority, name: str) -> Any:
    def reply(request: ReceivedRequest) -> tuple[int, Any]:
        assert request.json["id_token"] == "c4n4ry"
        more = {"role": "member", "groups": ["web"], "teams": []}
        return 200, {
            **build_enrolment_reply(authority, request.json["csr"], "127.0.0.1:1", name),
            **more,
        }

    return reply


def test_only_first_login_needs_manager_address(
    run: Run, files: ContextFiles, cluster: Canned, authority: ClusterAuthority
) -> None:
    """The first login saves the managers' addresses, so later logins work without `--manager`. The
    test also checks that a login request is repeated if its response is lost.
    """
    login = ("operator", "login", "--device")
    assert "--manager ADDRESS" in run(*login).err
    address = f"{cluster.endpoint}@sha256:{authority.bundle().root_digest()}"
    done = run(*login, "--manager", address)
    assert done.code == 0
    assert done.out.split(" until ")[0] == "https://x  ABCD\nsigned on as bob (member)"
    assert "not in any team yet" in done.err
    lost, repeated = (request.json for request in cluster.requests if request.method == "POST")
    assert lost == repeated
    context = files.load("default")
    assert context.sign_on is not None
    assert context.sign_on.managers == (cluster.endpoint, "127.0.0.1:7444")
    assert run(*login).code == 0
    assert files.load("default").key_pem != context.key_pem
    cluster.on("POST /v1/login", build_login_handler(authority, "mallory"))
    refused = run(*login)
    assert refused.code == 3
    assert "you signed on as mallory" in refused.err
    assert files.load("default").operator == "bob"


def test_command_run_with_an_expired_login_fails_with_advice_to_log_in_again(
    run: Run, files: ContextFiles, cluster: Canned, authority: ClusterAuthority
) -> None:
    address = f"{cluster.endpoint}@sha256:{authority.bundle().root_digest()}"
    run("operator", "login", "--device", "--context", "work", "--manager", address)
    files.save(files.load("work")._replace(not_after=1.0))
    done = run("status")
    assert done.code == 3
    assert "strongroom operator login --context work" in done.err


def test_login_does_not_overwrite_a_cli_context_that_does_not_use_single_sign_on(
    run: Run, files: ContextFiles, cluster: Canned, authority: ClusterAuthority
) -> None:
    files.save(build_client_context(authority, ("127.0.0.1:1",)))
    login = ("operator", "login", "--device", "--context", files.names()[0])
    address = f"{cluster.endpoint}@sha256:{authority.bundle().root_digest()}"
    for words, message in (
        ((), "does not use single sign-on"),
        (("--manager", address), "a new name"),
    ):
        done = run(*login, *words)
        assert done.code == 1, done
        assert message in done.err, done
    other = ClusterAuthority(authority.trust_domain).bundle().root_digest()
    strange = f"{cluster.endpoint}@sha256:{other}"
    wrong = (
        (("--manager", address, "--manager", strange), 1, "different clusters"),
        (("--manager", strange, "--context", "new"), 3, "does not belong to the cluster"),
        (("--manager", cluster.endpoint), 2, "HOST:7444@sha256:DIGEST"),
    )
    for words, code, message in wrong:
        done = run(*login, *words)
        assert done.code == code, done
        assert message in done.err, done
    assert files.names() == [files.names()[0]]
