"""An operator whose certificate has expired types what the message says."""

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
from tests.harness.clusters.command_line import CommandLine, admin_shell
from tests.harness.clusters.running import SCRIPTS, running_cluster


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=0) as running:
        yield running


def files_of(shell):
    return ContextFiles(Settings(shell.home / "strongroom", None))


def enrol(cluster, home, name, role):
    shell = CommandLine(home)
    token = admin_shell(cluster).ok("operator", "add", name, "--role", role)
    flags = ("--manager", cluster.managers[0].join, "--context", "work")
    shell.ok("operator", "enrol", *flags, stdin=token.encode())
    return shell


def expire(shell):
    files_of(shell).save(files_of(shell).load("work")._replace(not_after=1.0))


def test_a_colleague_returns_to_their_team_and_the_old_certificate_ends(cluster, tmp_path):
    admin, bob = admin_shell(cluster), enrol(cluster, tmp_path / "bob", "bob", "member")
    admin.ok("team", "create", "web", "--member", "bob", "--grant", "team=web:control")
    copy = CommandLine(tmp_path / "copy")
    for name in ("first", "second"):
        files_of(copy).save(files_of(bob).load("work"))
        copy.ok("secret", "ls")
        expire(bob)
        said = bob.refused(3, "secret", "ls")
        (own,) = re.findall("`strongroom ([^`]*)`", said)
        (of_admin,) = re.findall('"strongroom ([^"]*)"', said)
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
def test_an_admin_with_sudo_gets_their_own_context_back(cluster, monkeypatch):
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory(prefix="sr ") as home:
        ada = enrol(cluster, Path(home), "ada", "admin")
        expire(ada)
        for path in (ada.home, *ada.home.rglob("*")):
            os.chown(path, user.pw_uid, user.pw_gid)
        with monkeypatch.context() as as_user:
            as_user.setattr(fallback_addresses, "MANAGER_PATHS", (home,))
            as_user.setattr(os, "getuid", lambda: user.pw_uid)
            as_user.setattr(sys, "argv", [str(SCRIPTS / "strongroom")])
            said = describe_expiry(files_of(ada).load("work"), files_of(ada))
        (command,) = re.findall("`sudo ([^`]*)`", said)
        sudo = ("env", "-i", "PATH=/usr/bin", f"HOME={cluster.base}", "SUDO_USER=nobody")
        socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
        done = ada.run_program(*sudo, *shlex.split(command), *socket)
        assert done.code == 0
        assert done.stderr.startswith("strongroom: renewed the certificate of context work;")
        assert {path.stat().st_uid for path in ada.home.rglob("*")} == {user.pw_uid}
        ada.ok("secret", "ls")


@pytest.mark.needs_root
def test_the_context_of_a_namesake_in_another_cluster_is_not_replaced(cluster, tmp_path):
    with running_cluster(agents=0) as other:
        eve = enrol(other, tmp_path, "eve", "admin")
    eve.env["SUDO_USER"] = "root"
    before, manager = files_of(eve).load("work"), cluster.managers[0]
    token = admin_shell(cluster).ok("operator", "add", "eve", "--role", "admin").encode()
    renew = ("renew", "eve", "--for-caller", "--admin-socket", str(manager.admin_socket))
    assert "operator enrol --again" in eve.run("operator", *renew).stderr
    enrolled = eve.run("operator", "enrol", "--again", "--manager", manager.join, stdin=token)
    assert "another cluster" in enrolled.stderr
    assert files_of(eve).load("work") == before
