"""Operators and nodes that missed a root CA rotation regain access with the suggested commands."""

import os
import re
import shlex
import shutil
import signal
from dataclasses import replace

import pytest
from cryptography import x509

from strongroom.agent.membership.identity import DataDirectory
from strongroom.cluster.client.context_files import ContextFiles, Settings
from strongroom.cluster.pki.ca import LEAF_BACKDATE
from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.directory import READER_PASSWORD, make_password, running_slapd

pytestmark = [pytest.mark.needs_root, pytest.mark.long]


def open_contexts(shell):
    return ContextFiles(Settings(shell.home / "strongroom", None))


def parse_suggested_commands(message, **placeholders):
    """Return each command or flag that `message` quotes in backticks, as a list of arguments.

    An argument that is a key of `placeholders` is replaced with its value.
    """
    return [
        [placeholders.get(word, word) for word in shlex.split(quoted.removeprefix("strongroom "))]
        for quoted in re.findall("`([^`]*)`", message)
    ]


@pytest.fixture(scope="module")
def site():
    """A cluster whose root CA has been replaced, and its admin's shell.

    The operator `ada` and the cluster's only node still have certificates from before the
    replacement.
    """
    with empty_cluster() as cluster:
        cluster.initialise()
        node, admin = cluster.add_agent(), open_admin_shell(cluster)
        admin.ok("ca", "update", "--service-ttl", "20s")
        token = admin.ok("operator", "add", "ada", "--role", "admin").encode()
        CommandLine(cluster.base / "ada").ok(
            "operator", "enrol", "--manager", cluster.managers[0].join, stdin=token
        )
        admin.ok("operator", "add", "ada", "--again")  # so no step waits for her, as after expiry
        identity = DataDirectory(node.data_dir).fetch_identity()

        command = admin.start("ca", "rotate", "root", "--yes")
        wait_until(lambda: "step 1 of 3" in command.text(), "it has started")
        os.kill(command.pid, signal.SIGINT)
        assert command.wait() == 130
        root = admin.json("ca", "ls")[0]["id"]
        assert admin.json("ca", "rotate", "root") == {"id": root, "role": "root", "started": False}
        assert [row["step"] for row in admin.json("ca", "ls")] == [None] * 3
        assert admin.json("token", "ls") == []
        assert admin.json("audit", "verify")["whole"]

        node.stop()
        DataDirectory(node.data_dir).save_identity(identity)
        yield cluster, admin


@pytest.fixture
def ada(site, tmp_path):
    cluster, _ = site
    shell = CommandLine(tmp_path)
    open_contexts(shell).save(open_contexts(CommandLine(cluster.base / "ada")).load("default"))
    open_contexts(shell).use("default")
    return shell


def test_operator_with_an_expired_certificate_can_enrol_again_after_a_root_ca_rotation(site, ada):
    _, admin = site
    expired = open_contexts(ada).load("default")._replace(not_after=1.0)
    open_contexts(ada).save(expired)
    again, *_ = parse_suggested_commands(ada.refused(3, "secret", "ls"))
    token = admin.ok("operator", "add", "ada", "--again").encode()
    for command in parse_suggested_commands(ada.refused(1, *again, stdin=token), NEW_NAME="new"):
        ada.ok(*command, stdin=token)
    ada.ok("secret", "ls")
    assert open_contexts(ada).load("default") == expired


def test_operator_who_missed_a_root_ca_rotation_regains_access_through_the_admin_socket(site, ada):
    cluster, _ = site
    ada.env["SUDO_USER"] = "root"
    socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
    renew = ("operator", "renew", "ada", "--context", "default", "--for-caller", *socket)
    flag, use, _ = parse_suggested_commands(ada.refused(1, *renew), NEW_NAME="new")
    ada.ok(*renew[:3], *flag, *renew[5:])
    ada.ok(*use)
    ada.ok("secret", "ls")


def test_operator_who_missed_a_root_ca_rotation_is_shown_a_working_enrol_command(site, ada):
    cluster, admin = site
    placeholders = {"HOST:7444": cluster.managers[0].join, "NEW_NAME": "new"}
    enrol, *_ = parse_suggested_commands(ada.run("secret", "ls").stderr, **placeholders)
    ada.ok(*enrol, stdin=admin.ok("operator", "add", "ada", "--again").encode())
    ada.ok("secret", "ls", "--context", "new")


def test_node_that_missed_a_root_ca_rotation_can_reconnect_to_a_new_manager_address(site):
    cluster, admin = site
    (node,) = cluster.agents
    data, gone = DataDirectory(node.data_dir), (f"127.0.0.1:{find_free_ports(1)[0]}",)
    identity = replace(data.fetch_identity(), managers=gone, join_addresses=gone)
    shutil.rmtree(data.path)
    data.prepare()
    data.save_identity(identity)
    here = ("--data-dir", str(data.path))
    update = ("join", "--update-address", "--manager", cluster.managers[0].join, *here)
    refusal = admin.run(*update, program="strongroom-agent").stderr
    create_token, (program, trust), flag = parse_suggested_commands(refusal, NAME=node.name)
    admin.ok(trust, *flag, *here, stdin=admin.ok(*create_token).encode(), program=program)
    node.start()
    admin.ok("service", "create", "red", "--certificate", "--global", "--detach")
    chain = wait_until(lambda: node.read("red", "tls.crt"), "the node works")
    leaf = x509.load_pem_x509_certificate(chain)
    assert (leaf.not_valid_after_utc - leaf.not_valid_before_utc - LEAF_BACKDATE).seconds == 20


def test_ldap_user_can_log_in_again_after_a_root_ca_rotation(tmp_path):
    with empty_cluster() as cluster, running_slapd(tmp_path / "slapd") as server:
        cluster.initialise()
        admin, dan = open_admin_shell(cluster), CommandLine(tmp_path / "dan")
        server.add_group(
            "engineering", server.add_group("strongroom-admins", server.add_person("dan"))
        )
        (admin.home / "reader.password").write_text(READER_PASSWORD)
        (admin.home / "ca.pem").write_text(server.ca_file.read_text())
        typed = read_page_commands("sign-on#openldap")[0].replace(
            "ldaps://ldap.example.org", server.url
        )
        admin.ok(*shlex.split(typed)[1:])
        login, password = ("operator", "login", "--user", "dan"), make_password("dan").encode()
        dan.ok(*login, "--manager", admin.json("sign-on", "show")["login"][0], stdin=password)

        message = dan.run("ca", "rotate", "root", "--yes", "--detach").stderr
        show, *_ = parse_suggested_commands(message.partition("your own")[2])
        address = dan.json(*show)["login"][0]
        refusal = dan.refused(3, *login, stdin=password)
        for command in parse_suggested_commands(refusal, ADDRESS=address, NEW_NAME="new"):
            dan.ok(*command, stdin=password)
        dan.ok(*login, stdin=password)
        dan.ok("secret", "ls")
