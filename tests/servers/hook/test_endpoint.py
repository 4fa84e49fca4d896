"""HTTPS hooks use mutual TLS, and the HTTP status decides whether a call succeeded."""

import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.hook.contract import Credential, HookAction, HookCall
from strongroom.cluster.hook.directory import load_description
from strongroom.cluster.hook.endpoint import post, read_endpoint
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.servers.hook_endpoint import (
    Authority,
    ReceivedRequests,
    read_system_ca_bundle,
    serve_hook_endpoint,
)

CALL = HookCall(
    operation="op1",
    action=HookAction.CONFIRM,
    secret="db",
    new=Credential(VersionNumber(2), SecretBytes(b"canary")),
    previous=Credential(VersionNumber(1), SecretBytes(b"old")),
)


class HookServer:
    """A running HTTPS hook endpoint, and the directory with its configuration file."""

    def __init__(self, directory: Path, authority: Authority) -> None:
        self.directory = directory
        self.authority = authority
        self.status = 204
        self.delay_s = 0.0
        self.url = ""
        self.received = ReceivedRequests()

    def respond(self) -> int:
        time.sleep(self.delay_s)
        return self.status

    def write_hook(self, **fields: str) -> Hooks:
        """Configure a rotation hook that calls this server, and return the directory of hooks.
        Keyword arguments override settings in the hook's TOML file.
        """
        chain, key = self.authority.issue(self.directory, "manager", server=False)
        content = {
            "url": f"{self.url}/rotate?of=db",
            "ca_file": "ca.crt",
            "certificate_file": chain.name,
            "key_file": str(key),
            **fields,
        }
        lines = [f'{name} = "{text}"' for name, text in content.items() if text]
        (self.directory / "party.toml").write_text("\n".join(lines))
        return Hooks(self.directory, timeout_s=5.0)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[HookServer]:
    directory = tmp_path / "hooks"
    directory.mkdir()
    server = HookServer(directory, Authority())
    with serve_hook_endpoint(directory, server.authority, server.respond) as (url, received):
        server.url, server.received = url, received
        yield server


async def call_expecting_failure(hooks: Hooks) -> str:
    with pytest.raises(HookFailed) as failed:
        await hooks.call("party", CALL)
    return failed.value.message


async def test_https_hook_is_called_by_post_with_a_client_certificate(server: HookServer) -> None:
    hooks = server.write_hook()
    assert ("party", "https", "") in hooks.listed()
    await hooks.call("party", CALL)
    await hooks.call("party", CALL)
    assert server.received.bodies == [CALL.encode()] * 2
    assert server.received.keys == ["op1/confirm"] * 2
    assert server.received.paths == ["/rotate?of=db"] * 2
    assert "manager" in server.received.subjects[0]


@pytest.mark.parametrize("status", [199 + 101, 301, 401, 409, 500])
async def test_status_outside_2xx_fails_hook_call(server: HookServer, status: int) -> None:
    server.status = status
    assert (
        await call_expecting_failure(server.write_hook())
        == f"the hook answered with status {status}"
    )


async def test_call_to_hanging_endpoint_times_out(server: HookServer) -> None:
    server.delay_s = 1.5
    server.write_hook()
    hooks = Hooks(server.directory, timeout_s=0.5)
    assert await call_expecting_failure(hooks) == "the hook did not answer within 0.5 s"


async def test_unreachable_endpoint_is_reported_with_its_address(server: HookServer) -> None:
    reason = await call_expecting_failure(server.write_hook(url="https://127.0.0.1:1/"))
    assert reason.startswith("the hook was not reached: 127.0.0.1:1")
    assert "manager" not in reason


@pytest.mark.threat("T-38")
async def test_secret_is_not_sent_to_a_hook_server_that_fails_certificate_verification(
    server: HookServer,
):
    """No request is sent to a server with a certificate of another authority or for another
    host."""
    other_ca = server.directory / "stranger"
    other_ca.mkdir()
    Authority("stranger").write(other_ca)
    assert "does not verify" in await call_expecting_failure(
        server.write_hook(ca_file="stranger/ca.crt")
    )
    other_name = server.url.replace("127.0.0.1", "localhost")
    assert "does not verify" in await call_expecting_failure(server.write_hook(url=other_name))
    assert server.received.bodies == []
    await server.write_hook().call("party", CALL)
    assert len(server.received.bodies) == 1


@pytest.mark.control("T-38", without="cluster/hook/endpoint.py::read_endpoint")
async def test_untrusted_server_would_get_the_secret_if_certificate_check_were_disabled(
    server: HookServer,
) -> None:
    other_ca = server.directory / "stranger"
    other_ca.mkdir()
    Authority("stranger").write(other_ca)
    assert "does not verify" in await call_expecting_failure(
        server.write_hook(ca_file="stranger/ca.crt")
    )
    assert server.received.bodies == []
    named = read_endpoint(load_description(server.directory / "party.toml"))
    named.context.check_hostname = False
    named.context.verify_mode = ssl.CERT_NONE
    await post(named, CALL, 30.0)
    assert len(server.received.bodies) == 1


async def test_text_outside_pem_blocks_in_ca_file_is_ignored(server: HookServer) -> None:
    """`openssl pkcs12` writes lines such as "Bag Attributes" before each certificate. A CA file
    that was exported with it must work without editing.
    """
    pem = (server.directory / "ca.crt").read_bytes()
    (server.directory / "ca.crt").write_bytes(b"Bag Attributes\n    localKeyID: 01\n" + pem)
    await server.write_hook().call("party", CALL)
    assert len(server.received.bodies) == 1


async def test_ca_file_may_be_der_or_a_system_bundle(server: HookServer) -> None:
    bundle = server.directory / "bundle.pem"
    bundle.write_bytes(read_system_ca_bundle() + (server.directory / "ca.crt").read_bytes())
    for file in (bundle, server.authority.write_der(server.directory)):
        await server.write_hook(ca_file=file.name).call("party", CALL)
    assert len(server.received.bodies) == 2


async def test_hook_call_fails_if_the_server_does_not_trust_the_client_certificate(
    server: HookServer,
):
    chain, key = Authority("other").issue(server.directory, "intruder", server=False)
    hooks = server.write_hook(certificate_file=chain.name, key_file=key.name)
    assert await call_expecting_failure(hooks)
    assert server.received.bodies == []


@pytest.mark.parametrize(
    "fields",
    [
        {"url": "http://127.0.0.1/"},
        {"url": "https://user:password@127.0.0.1/"},
        {"url": "https:///path"},
        {"url": "https://127.0.0.1:99999/"},
        {"url": "https://127.0.0.1:0/"},
        {"url": "https://127.0.0.1/a b"},
        {"url": "https://127.0.0.1/é"},
        {"url": ""},
        {"ca_file": "missing.crt"},
        {"ca_file": "party.toml"},
        {"key_file": "manager.crt"},
        {"certificate_file": "ca.crt"},
        {"surplus": "field"},
    ],
)
async def test_invalid_hook_settings_fail_before_anything_is_sent(
    server: HookServer, fields: dict[str, str]
) -> None:
    hooks = server.write_hook(**fields)
    with pytest.raises(HookFailed):
        hooks.check("party")
    assert await call_expecting_failure(hooks)
    assert server.received.bodies == []


async def test_client_key_file_readable_by_other_users_is_refused(server: HookServer) -> None:
    hooks = server.write_hook()
    hooks.check("party")
    (server.directory / "manager.key").chmod(0o644)
    with pytest.raises(HookFailed, match="chmod 0600"):
        hooks.check("party")


async def test_hook_file_with_invalid_toml_is_refused(server: HookServer) -> None:
    hooks = server.write_hook()
    (server.directory / "party.toml").write_bytes(b"=")
    with pytest.raises(HookFailed, match="not TOML"):
        hooks.check("party")


@pytest.mark.parametrize("content", [b"", b"\x30\x82\x01\x00", b"-----BEGIN CERTIFICATE-----\n"])
async def test_ca_file_without_certificate_is_refused(server: HookServer, content: bytes) -> None:
    hooks = server.write_hook()
    (server.directory / "ca.crt").write_bytes(content)
    with pytest.raises(HookFailed, match=r"ca_file is (empty|damaged)"):
        hooks.check("party")


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("party.toml", "party.toml"),
        ("manager.key", "key_file"),
        ("manager.crt", "certificate_file"),
    ],
)
async def test_hook_file_in_utf_16_is_refused_by_its_name(
    server: HookServer, name: str, shown: str
) -> None:
    hooks = server.write_hook()
    file = server.directory / name
    file.write_bytes(file.read_text().encode("utf-16"))
    with pytest.raises(HookFailed, match=f"{shown} .*UTF-8"):
        hooks.check("party")


async def test_hook_file_with_byte_order_mark_is_accepted(server: HookServer) -> None:
    hooks = server.write_hook()
    description = server.directory / "party.toml"
    description.write_bytes(b"\xef\xbb\xbf" + description.read_bytes())
    hooks.check("party")
