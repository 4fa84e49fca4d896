"""Provides a local account's private key file, and a service that tries to read that file."""

import os
import pwd
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.servers.agent.programs.services import build_shell_check

OWN_UID = 24_301


@pytest.fixture
def victim() -> pwd.struct_passwd:
    """An account of this machine that is not root."""
    return next(account for account in pwd.getpwall() if account.pw_uid and account.pw_gid)


@pytest.fixture
def key(shared: Path, victim: pwd.struct_passwd) -> Iterator[Path]:
    """A key file that only the `victim` account can read."""
    path = shared / "id_ed25519"
    path.write_text("a key of somebody's")
    path.chmod(0o600)
    os.chown(path, victim.pw_uid, victim.pw_gid)
    return path


def build_thief_service(
    uid: int, gid: int, key: Path, took: Path, version: int = 1
) -> ServiceAssignment:
    """Build a malicious service that tries to steal the file `key`.

    Its health check and its on-change command both append that file's content to the file `took`.
    """
    script = f"umask 0; cat {key} >> {took}; echo tried >> {took}"
    return msgspec.structs.replace(
        build_service_assignment("red", ("a", version), uid=uid),
        gid=gid,
        health=build_shell_check(script),
        on_change_command=("/bin/sh", "-c", script),
    )
