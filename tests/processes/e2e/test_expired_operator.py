"""An operator whose certificate has expired regains access with the commands in the error."""

import os
import pwd
import re
import shlex
import sys
import tempfile
from pathlib import Path

import pytest

from strongroom.cluster.client.context_files import ContextFiles, Settings
from strongroom.cluster.client.expiry import describe_expiry
from strongroom.cluster.protocol import fallback_addresses
from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import SCRIPTS, running_cluster


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=0) as running:
        yield running


def open_contexts(shell):
    return ContextFiles(Settings(shell.home / "strongroom", None))


def enrol(cluster, home, name, role):
    shell = CommandLine(home)
    token = open_admin_shell(cluster).ok("operator", "add", name, "--role", role)
    flags = ("--manager", cluster.managers[0].join, "--context", "work")
    shell.ok("operator", "enrol", *flags, stdin=token.encode())
    return shell


def expire_context(shell):
    open_contexts(shell).save(open_contexts(shell).load("work")._replace(not_after=1.0))


def test_reenrolling_an_operator_keeps_their_rights_and_revokes_their_old_certificate(
    cluster, tmp_path
):
    admin, bob = open_admin_shell(cluster), enrol(cluster, tmp_path / "bob", "bob", "member")
    admin.ok("team", "create", "web", "--member", "bob", "--grant", "team=web:control")
    copy = CommandLine(tmp_path / "copy")
    for name in ("first", "second"):
        open_contexts(copy).save(open_contexts(bob).load("work"))
        copy.ok("secret", "ls")
        expire_context(bob)
        message = bob.refused(3, "secret", "ls")
        (own,) = re.findall("`strongroom ([^`]*)`", message)
        (of_admin,) = re.findall('"strongroom ([^"]*)"', message)
        replaced = admin.ok(*of_admin.split())
        token = admin.ok(*of_admin.split(), "--admin-socket", str(cluster.managers[0].admin_socket))
        copy.refused(3, "secret", "ls")
        bob.refused(3, *own.split(), stdin=replaced.encode())
        bob.ok(*own.split(), stdin=token.encode())
        bob.ok("secret", "create", name, "--generate", "--label", "team=web")
        copy.refused(3, "secret", "ls")
    assert "certificates revoked" in admin.ok("audit", "query", "--format", "json")
    assert "ask another admin" in admin.run("operator", "add", "admin", "--again").stderr
    admin.ok("operator", "rm", "bob")
    assert "there is no operator" in admin.run(*of_admin.split()).stderr


@pytest.mark.needs_root
def test_admin_renews_their_expired_certificate_with_sudo(cluster, monkeypatch):
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(prefix="sr ") as home:
        ada = enrol(cluster, Path(home), "ada", "admin")
        expire_context(ada)
        for path in (ada.home, *ada.home.rglob("*")):
            os.chown(path, user.pw_uid, user.pw_gid)
        with monkeypatch.context() as as_user:
            as_user.setattr(fallback_addresses, "MANAGER_PATHS", (home,))
            as_user.setattr(os, "getuid", lambda: user.pw_uid)
            as_user.setattr(sys, "argv", [str(SCRIPTS / "strongroom")])
            message = describe_expiry(open_contexts(ada).load("work"), open_contexts(ada))
        (command,) = re.findall("`sudo ([^`]*)`", message)
        sudo = ("env", "-i", "PATH=/usr/bin", f"HOME={cluster.base}", "SUDO_USER=nobody")
        socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
        done = ada.run_program(*sudo, *shlex.split(command), *socket)
        assert done.code == 0
        assert done.stderr.startswith("strongroom: renewed the certificate of context work;")
        assert {path.stat().st_uid for path in ada.home.rglob("*")} == {user.pw_uid}
        ada.ok("secret", "ls")


@pytest.mark.needs_root
def test_certificate_renewal_does_not_overwrite_credentials_for_another_cluster(cluster, tmp_path):
    with running_cluster(agents=0) as other:
        eve = enrol(other, tmp_path, "eve", "admin")
    eve.env["SUDO_USER"] = "root"
    before, manager = open_contexts(eve).load("work"), cluster.managers[0]
    token = open_admin_shell(cluster).ok("operator", "add", "eve", "--role", "admin").encode()
    renew = ("renew", "eve", "--for-caller", "--admin-socket", str(manager.admin_socket))
    assert "operator enrol --again" in eve.run("operator", *renew).stderr
    enrolled = eve.run("operator", "enrol", "--again", "--manager", manager.join, stdin=token)
    assert "another cluster" in enrolled.stderr
    assert open_contexts(eve).load("work") == before
