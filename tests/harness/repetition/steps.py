"""Setup steps that run between the commands in `table.py`. Each takes the observed cluster."""

import shutil
import time
from unittest import mock

from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.manager.storage import engine_start
from strongroom.lab.tasks.results import Class
from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.clusters.running import wait_until
from tests.harness.fakes.hooks import CredentialIssuer
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.directory import READER_PASSWORD, make_password, running_slapd
from tests.harness.simulation.shared_engine import SharedStore


def write_file(name, text):
    return lambda site: site.write(name, text)


def remember_output(name, line):
    """Return a step that runs `line` and stores its first output word as placeholder `{name}`."""
    return lambda site: site.values.update({name: site.ok(line).split()[0]})


def wait(_site):
    time.sleep(30)


def add_node(site):
    site.cluster.add_agent()


def stop_node(site):
    site.cluster.agents[-1].stop()


def start_empty_manager(site):
    site.select_manager(site.cluster.add_manager())


def restart_manager(site):
    site.cluster.managers[0].stop()
    site.cluster.managers[0].start()


def erase_manager(site):
    """Give the simulated manager an empty disk."""
    members, (manager,) = site.cluster.members, site.cluster.managers
    manager.stop()
    shutil.rmtree(manager.data_dir)
    manager.data_dir.mkdir(0o700)
    members.store = SharedStore()
    site.stack.enter_context(mock.patch.object(engine_start, "start_engine", members._start_engine))
    manager.start()


def lose_quorum(site):
    second = site.cluster.add_manager()
    site.cluster.join_manager(second)
    second.kill()
    wait_until(lambda: site.run("status --check {here}").code, "the loss is noticed")


def install_hook(site):
    party = CredentialIssuer()
    party.accepted.add(b"one")
    for method in ("check", "find_kind", "listed", "call", "test"):
        site.stack.enter_context(mock.patch.object(Hooks, method, getattr(party, method)))


def create_signing_key(site):
    signer = SshSigner(site.shell.home / "signing")
    site.write("signature", signer.sign(make_digest("wiki")))
    site.values["fingerprint"] = signer.fingerprint


def start_directory(site):
    server = site.stack.enter_context(running_slapd(site.scratch / "slapd"))
    server.add_person("bob")
    site.write("bob.password", make_password("bob"))
    site.write("reader.password", READER_PASSWORD)
    site.values["directory"] = (
        f"--preset openldap --ldap {server.url} --ca-file {server.ca_file} --base dc=example,dc=org"
        " --reader cn=strongroom,dc=example,dc=org --reader-password-file reader.password"
    )


def remember_login(site):
    site.values["login"] = site.shell.json("sign-on", "show")["login"][0]


def start_board(site):
    file, (port,) = site.shell.home / "class.key", find_free_ports(1)
    listen = ("--listen", "127.0.0.1", "--listen-port", str(port))
    board = site.shell.start("lab", "class", "page", *listen, "--file", str(file))
    site.stack.callback(board.kill)
    wait_until(lambda: f":{port}" in board.text(), "the board serves")
    group = Class.load(file)
    site.values["board"] = f"127.0.0.1:{port} {group.code}"
    site.write("results", group.student("alice").result("rotate"))
