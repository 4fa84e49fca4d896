"""A real manager with an identity provider, and helpers that check which credentials it accepts."""

import base64
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from strongroom.cluster.control.issuing import Request
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.engines import DEFAULT_ENGINE
from tests.harness.clusters.running import (
    Credential,
    RunningCluster,
    parse_credential,
    running_cluster,
)
from tests.harness.security.attacker import call_join_listener
from tests.harness.servers.id_tokens import (
    CLIENT_ID,
    SigningProvider,
    build_claims,
    sign_id_token,
    signing_provider,
)

_NUMBERS = count()


@dataclass
class RightsSite:
    """A cluster for tests of access rights, with a single sign-on provider and an admin's shell.

    Key files and token files are kept in that shell's home directory.
    """

    cluster: RunningCluster
    provider: SigningProvider
    shell: CommandLine

    @property
    def as_root(self) -> tuple[str, str]:
        return "--admin-socket", str(self.cluster.managers[0].admin_socket)

    def add_operator(self, name: str, role: str, *flags: str) -> None:
        """Add and enrol an operator, and save their login as the CLI context `name`."""
        self.shell.ok("operator", "add", name, "--role", role, "--output", f"{name}.token", *flags)
        assert self.try_enrol(f"{name}.token", name)

    def try_enrol(self, token_file: str, context: str) -> bool:
        join = ("--manager", self.cluster.managers[0].join, "--token-file", token_file)
        return self.shell.run("operator", "enrol", *join, "--context", context).code == 0

    def set_provider(self, *flags: str) -> None:
        (self.shell.home / "provider.pem").write_text(self.provider.authorities)
        self.shell.ok(
            "sign-on", "set", "--issuer", self.provider.issuer, "--client-id", CLIENT_ID,
            "--ca-file", "provider.pem", "--admin-group", "admins", *flags,
        )  # fmt: skip

    def sign_on(self, name: str, group: str, **claims: str) -> Credential | None:
        """Sign a user on with an ID token; return their credential, or None if refused."""
        key = new_key()
        csr = make_csr(key)
        nonce = Request.of(csr).digest
        token_claims = build_claims(
            name, nonce, time.time(), self.provider.issuer, groups=[group], **claims
        )
        token = sign_id_token(self.provider.signers[0], token_claims)
        body = {"id_token": token, "csr": base64.b64encode(csr).decode()}
        reply = call_join_listener(
            self.cluster, self.cluster.managers[0], "POST", "/v1/login", body
        )
        return parse_credential(reply.body, key_to_pem(key)) if reply.status == 200 else None

    def join(self, token_file: str, name: str) -> bool:
        """Try to join a node with the token in a file; return whether that succeeded."""
        token = (self.shell.home / token_file).read_text().strip()
        body = {"token": token, "csr": base64.b64encode(make_csr(new_key())).decode(), "name": name}
        manager = self.cluster.managers[0]
        return call_join_listener(self.cluster, manager, "POST", "/v1/join", body).status == 200

    def keys_that_open_a_new_backup(self, *key_files: str) -> set[str]:
        backup = f"{next(_NUMBERS)}.backup"
        self.shell.ok("backup", "create", backup)

        def opens(file: str) -> bool:
            is_recovery_key = (self.shell.home / file).read_text().startswith("SRRECV")
            flag = "--recovery-key-file" if is_recovery_key else "--unlock-key-file"
            return self.shell.run("backup", "verify", backup, flag, file).code == 0

        return set(filter(opens, key_files))

    def try_unlock(self, key_file: str) -> bool:
        """Restart the manager, and return whether the key in `key_file` unlocks it.

        If that key fails, unlock the manager with the cluster's own key, so that the test can go
        on.
        """
        manager = self.cluster.managers[0]
        manager.stop()
        manager.start()
        if self.shell.run("unlock", "--unlock-key-file", key_file, *self.as_root).code == 0:
            return True
        manager.unlock(self.cluster.unlock_key)
        return False

    def restore(self, backup: str) -> str:
        """Delete the manager's data, restore the backup, and return the command's output."""
        (manager,) = self.cluster.managers
        manager.kill()
        shutil.rmtree(manager.base / "data")
        manager.start()
        flags = ("--engine", self.cluster.engine, "--unlock-key-file", "first.key", *self.as_root)
        return self.shell.ok("backup", "restore", backup, *flags)

    def fetch_findings(self, *flags: str) -> str:
        return "\n".join(
            finding["why"] for finding in self.shell.json("status", *flags)["findings"]
        )


@contextmanager
def rights_site(
    directory: Path, managers: int = 1, engine: str = DEFAULT_ENGINE
) -> Iterator[RightsSite]:
    """Start a cluster without nodes; its unlock key is in `first.key`."""
    with signing_provider(directory) as provider, running_cluster(managers, 0, engine) as cluster:
        site = RightsSite(cluster, provider, CommandLine(directory / "home", cluster.env))
        site.shell.ok("operator", "renew", "admin", *site.as_root)
        (site.shell.home / "first.key").touch(0o600)
        (site.shell.home / "first.key").write_text(cluster.unlock_key)
        yield site
