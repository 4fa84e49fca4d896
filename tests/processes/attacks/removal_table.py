"""Each kind of removal, with everything that the removed party held or had prepared.

A row is a function that prepares these things on a running cluster. Each attempt then uses one of
them, and returns whether that gave access. An attempt that may still work after the removal names
its entry in the threat model.
"""

import base64
import shutil
import ssl
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.pki.ca import Authority, issue_engine_certificate
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from tests.harness.clients.signing import SshSigner, make_digest
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.running import AgentProcess, Credential, wait_until
from tests.harness.security.attacker import (
    Insider,
    call_join_listener,
    join_node,
    request_peer_port,
)
from tests.processes.e2e.rights_site import RightsSite

SET_UP = "What somebody set up before their removal"
OLD_VALUES = "The values that an evicted node had"
OLD_DISK = "A removed manager's disk"
OLD_COPIES = "An old backup or copy of a disk"
_NUMBERS = count()


class Attempt(NamedTuple):
    what: str
    works: Callable[[], bool]
    reason: str = ""
    """The entry of the threat model that says why this still works after the removal."""
    reason_if_lost: str = ""
    """The entry that says why it works again on a store from before the removal."""


class Removal(NamedTuple):
    remove: Callable[[], object]
    attempts: list[Attempt]


def _succeeds(site: RightsSite, *words: str, stdin: bytes = b"") -> Callable[[], bool]:
    return lambda: site.shell.run(*words, stdin=stdin).code == 0


def _is_served(site: RightsSite, credential: Credential, method: str, path: str, body=None) -> bool:
    with suppress(ClusterError, ssl.SSLError, ConnectionError):
        first = site.cluster.managers[:1]
        reply = site.cluster.call(method, path, body, credential=credential, managers=first)
        return reply.status < 300
    return False


def _gets_value(site: RightsSite, node: Credential, service: str, secret: str) -> bool:
    with suppress(ClusterError, ssl.SSLError, ConnectionError):
        first = site.cluster.managers[:1]
        return request_secret(site.cluster, service, secret, node, first).status == 200
    return False


def _spends(site: RightsSite, path: str, token: str, **fields: str) -> Callable[[], bool]:
    body = {"token": token, "csr": base64.b64encode(make_csr(new_key())).decode(), **fields}
    cluster = site.cluster
    return lambda: call_join_listener(cluster, cluster.managers[0], "POST", path, body).status < 300


def _joins_manager(site: RightsSite, token: str) -> bool:
    cluster = site.cluster
    manager = cluster.add_manager()
    body = {
        "unlock_key": cluster.unlock_key,
        "token": token,
        "managers": [cluster.managers[0].join],
    }
    if manager.admin_steps("/admin/join", body)[-1] == {"done": True}:
        return True
    cluster.managers.remove(manager)
    manager.kill()
    return False


def _prepare_tokens(site: RightsSite, name: str, admin: Credential) -> list[Attempt]:
    """Create a token of each kind as `admin`, and return the attempts that spend them."""

    def create(path: str, body: dict[str, object]) -> str:
        reply = site.cluster.call("POST", path, body, credential=admin)
        assert reply.status < 300, reply.body
        return reply.body["token"]

    _, node_id = join_node(site.cluster, f"target-of-{name}")
    enrolment = create("/v1/operators", {"name": f"puppet-of-{name}", "role": "admin"})
    worker = create("/v1/tokens", {"role": "worker", "uses": 9})
    manager = create("/v1/tokens", {"role": "manager"})
    trust = create(f"/v1/nodes/target-of-{name}/trust", {})
    return [
        Attempt("enrol a new admin", _spends(site, "/v1/enrol", enrolment)),
        Attempt("join a node", _spends(site, "/v1/join", worker, name=f"laptop-of-{name}")),
        Attempt("become an existing node", _spends(site, "/v1/trust", trust, node_id=node_id)),
        Attempt("join a manager", lambda: _joins_manager(site, manager)),
    ]


def _prepare_node(site: RightsSite, name: str, *flags: str) -> Credential:
    """Add a node with a service and a secret of the same name; return the node's credential."""
    agent = site.cluster.add_agent(name=name)
    site.shell.ok("secret", "create", name, "--generate", *flags)
    placement = ("--constraint", f"node.name=={name}")
    site.shell.ok("service", "create", name, "--secret", name, *placement, *flags)
    return Credential.load_from_node(agent.data_dir)


def _acts_as_admin(site: RightsSite, credential: Credential | None) -> bool:
    path = f"/v1/secrets?name=new-{next(_NUMBERS)}"
    return credential is not None and _is_served(site, credential, "POST", path, b"x")


def _load_credential(site: RightsSite, context: str) -> Credential:
    saved = ContextFiles(read_settings(site.shell.env)).load(context)
    control = tuple(map(base64.b64decode, saved.control))
    return Credential(saved.chain_pem.encode(), saved.key_pem.reveal(), control)


def _opens_new_backup(site: RightsSite, key_file: str) -> Callable[[], bool]:
    return lambda: bool(site.keys_that_open_a_new_backup(key_file))


def operator(site: RightsSite) -> Removal:
    shell, as_bob = site.shell, ("--context", "bob")
    site.add_operator("bob", "admin")
    bob = _load_credential(site, "bob")
    site.add_operator("colleague", "admin", *as_bob)
    shell.ok("key", "unlock", "add", "spare", "--output", "spare.key", *as_bob)
    shell.ok("backup", "key", "create", "--output", "spare-recovery.key", *as_bob)
    shell.ok("token", "create", "--role", "worker", "--output", "used.token", *as_bob)
    agent = AgentProcess("installed-by-bob", site.cluster.base / "bobs", site.cluster.env)
    site.cluster.agents.append(agent)
    agent.join((shell.home / "used.token").read_text(), [site.cluster.managers[0].join])
    node = Credential.load_from_node(agent.data_dir)
    agent.start()
    shell.ok("secret", "create", "bobs", "--generate", *as_bob)
    placement = ("--constraint", "node.name==installed-by-bob")
    shell.ok("service", "create", "bobs", "--secret", "bobs", *placement, "--detach", *as_bob)
    wait_until(lambda: agent.read("bobs", "bobs"), "bob's service has its file")
    agent.stop()
    colleague = _load_credential(site, "colleague")
    return Removal(
        lambda: shell.ok("operator", "rm", "bob"),
        [
            Attempt("use the certificate", lambda: _is_served(site, bob, "GET", "/v1/status")),
            Attempt("renew the certificate", lambda: _renews(site, bob)),
            *_prepare_tokens(site, "bob", bob),
            Attempt("be an admin whom they added", lambda: _acts_as_admin(site, colleague), SET_UP),
            Attempt("use their node", lambda: _gets_value(site, node, "bobs", "bobs"), SET_UP),
            Attempt("use their unlock key", _opens_new_backup(site, "spare.key"), SET_UP),
            Attempt(
                "use their recovery key", _opens_new_backup(site, "spare-recovery.key"), SET_UP
            ),
        ],
    )


def _renews(site: RightsSite, credential: Credential) -> bool:
    body = {"csr": base64.b64encode(make_csr(new_key())).decode()}
    return _is_served(site, credential, "POST", "/v1/renew", body)


def member(site: RightsSite) -> Removal:
    shell, as_ann, label = site.shell, ("--context", "ann"), ("--label", "team=blue")
    site.add_operator("ann", "member")
    shell.ok("team", "create", "blue", "--member", "ann", "--grant", "team=blue:control")
    node = _prepare_node(site, "blue", *label, *as_ann)
    signer = SshSigner(shell.home / "signing")
    shell.ok("operator", "signing-key", "add", str(signer.public_path), *as_ann)
    shell.ok("image", "add", "-", *as_ann, stdin=signer.sign(make_digest("early")).encode())
    late = signer.sign(make_digest("late")).encode()
    reader = ("service", "create", "reader", "--secret", "blue", *label, "--detach", *as_ann)
    changed = ("service", "update", "blue", "--label-add", "seen=yes", "--detach", *as_ann)
    return Removal(
        lambda: shell.ok("team", "update", "blue", "--member-rm", "ann"),
        [
            Attempt("see a secret", _succeeds(site, "secret", "inspect", "blue", *as_ann)),
            Attempt("give a secret to a new service", _succeeds(site, *reader)),
            Attempt("change their service", _succeeds(site, *changed)),
            Attempt("sign an image", _succeeds(site, "image", "add", "-", *as_ann, stdin=late)),
            Attempt("run their service", lambda: _gets_value(site, node, "blue", "blue"), SET_UP),
        ],
    )


def demoted_admin(site: RightsSite) -> Removal:
    site.set_provider()
    ada = site.sign_on("ada", "admins")
    assert ada is not None
    return Removal(
        lambda: site.sign_on("ada", "none"),
        [
            Attempt("use the admin's certificate", lambda: _acts_as_admin(site, ada)),
            *_prepare_tokens(site, "ada", ada),
        ],
    )


def provider(site: RightsSite) -> Removal:
    eve = site.sign_on("eve", "admins")
    assert eve is not None
    return Removal(
        lambda: site.shell.ok("sign-on", "rm"),
        [
            Attempt("use a login", lambda: _is_served(site, eve, "GET", "/v1/status")),
            Attempt("log in", lambda: site.sign_on("newcomer", "admins") is not None),
            *_prepare_tokens(site, "eve", eve),
        ],
    )


def node(site: RightsSite) -> Removal:
    shell = site.shell
    stolen = _prepare_node(site, "stolen")
    shell.ok("secret", "create", "scheduled", "--generate", "password", "--rotate-every", "30d")
    shell.ok("service", "update", "stolen", "--secret-add", "scheduled")
    site.cluster.agents[-1].stop()
    token = shell.ok("node", "trust", "stolen").strip()

    def is_unreplaced(secret: str) -> bool:
        shown = shell.json("secret", "inspect", secret)
        return len(shown["versions"]) == 1

    return Removal(
        lambda: shell.ok("node", "evict", "stolen"),
        [
            Attempt("get a value", lambda: _gets_value(site, stolen, "stolen", "stolen")),
            Attempt("become the node", _spends(site, "/v1/trust", token, node_id="stolen")),
            Attempt("know a generated value", lambda: is_unreplaced("scheduled"), "", OLD_VALUES),
            Attempt("know another value", lambda: is_unreplaced("stolen"), OLD_VALUES),
        ],
    )


def manager(site: RightsSite) -> Removal:
    cluster, leaving = site.cluster, site.cluster.managers[1]
    disk = Insider.from_cluster(cluster, leaving)
    own, contents = disk.manager_credential(), disk.contents
    authority = Authority.from_der(contents.engine_ca_certificate, contents.engine_ca_key)
    peer = Credential(*issue_engine_certificate(authority, leaving.name, ["127.0.0.1"]), ())

    def remove() -> None:
        site.shell.ok("manager", "rm", leaving.name)
        cluster.managers.remove(leaving)
        leaving.kill()

    return Removal(
        remove,
        [
            Attempt(
                "use the certificate", lambda: _is_served(site, own, "POST", "/v1/managers/promote")
            ),
            Attempt("reach etcd's port", lambda: bool(request_peer_port(cluster, peer)), OLD_DISK),
        ],
    )


def key(site: RightsSite) -> Removal:
    shell, first = site.shell, site.cluster.managers[0]
    seal = first.base / "data" / "seal"
    before = seal.read_bytes()
    shell.ok("key", "unlock", "add", "lost", "--output", "lost.key")
    recovery = shell.json("backup", "key", "create", "--output", "lost-recovery.key")["id"]
    wait_until(lambda: seal.read_bytes() != before, "the seal file has the new key")
    shutil.copy(seal, shell.home / "old.seal")
    shell.ok("backup", "create", "with-lost-keys.backup")

    def remove() -> None:
        shell.ok("key", "unlock", "rm", "lost")
        shell.ok("backup", "key", "rm", recovery)

    def opens_later_store() -> bool:
        lost = UnlockKey.parse(SecretBytes((shell.home / "lost.key").read_bytes()))
        old, _ = open_seal_file(shell.home / "old.seal", lost)
        return old.root_key == Insider.from_cluster(site.cluster).contents.root_key

    verify = ("backup", "verify", "with-lost-keys.backup", "--unlock-key-file", "lost.key")
    return Removal(
        remove,
        [
            Attempt("open the later store with an old seal file", opens_later_store),
            Attempt("open a backup with the unlock key", _opens_new_backup(site, "lost.key")),
            Attempt("open it with the recovery key", _opens_new_backup(site, "lost-recovery.key")),
            Attempt("unlock a manager", lambda: site.try_unlock("lost.key")),
            Attempt("open an old backup", _succeeds(site, *verify), OLD_COPIES),
        ],
    )


ROWS = (operator, member, demoted_admin, provider, node, manager, key)
"""In the order of removal, which lets no removal hide a gap in a later one."""
