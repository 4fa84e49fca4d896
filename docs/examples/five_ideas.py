"""Strongroom's five ideas in one process, on the modules that managers and agents run.

Run it with `make five-ideas`, and read it with docs/design/reading-path.md. Each `show_` function
is one idea: what works, and then what is refused. The passwords are made up.

This file stands in for what it leaves out: HTTP, sessions, operators' rights, placement, rollouts,
receipts and the unlock key. The modules are no public API: any release may change them.
"""

import asyncio
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

import structlog
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.control import callers
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.control.rules.identity import join_tokens
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.dispatcher import assignments
from strongroom.cluster.engine import etcd, etcd_member, interface
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki import ca, csr, node_envelope, tls
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import errors, identity, ids, wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store.key_epochs import bootstrap_store
from strongroom.cluster.store.records import cluster, members, secrets, services
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write

# The product's modules are handed time and randomness.
clock = Clock()
entropy = Entropy()
cleanup = AsyncExitStack()  # what to stop and to remove at the end
NOW = clock.now_s()
DOMAIN = "example"
WEB_UID = 20_001
DB = ids.SecretId(entropy.id())
WEB = ids.ServiceId(entropy.id())


async def put(engine: interface.Engine, key: bytes, value: bytes) -> str:
    """Write to etcd directly, past the encryption, and return the name of the outcome."""
    outcome = await engine.transact(entropy.token(16), [], [interface.Put(key, value)])
    return type(outcome).__name__


def reserve_address() -> str:
    """Return a free address that no other program is given, even while its member is stopped."""
    holder = cleanup.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # so etcd can still listen there
    holder.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{holder.getsockname()[1]}"


async def show_raft(program: Path, disk: Path, run: Path) -> etcd.EtcdEngine:
    """Start three members of etcd, of which any two can commit a write."""
    untested = await etcd_member.find_untested_minor(program)
    if untested:
        print(f"  etcd {untested} is not tested with this release; this program uses it anyway")

    authority = ca.new_engine_authority(clock, entropy)
    peer_pem = run / "peer"
    ca_pem = run / "ca"
    peer_pem.write_bytes(b"".join(ca.issue_engine_certificate(authority, "any", hosts=())))
    ca_pem.write_bytes(authority.certificate.public_bytes(Encoding.PEM))  # for the members' own TLS

    peers = {name: reserve_address() for name in ("m1", "m2", "m3")}
    started = []
    for name, peer in peers.items():
        settings = etcd_member.MemberSettings(
            name,
            program,
            data_dir=disk / name,
            run_dir=run,
            peer_listen=peer,
            peer_advertise=peer,
            cluster_token=DOMAIN,
            peer_pem=peer_pem,
            peer_ca_pem=ca_pem,
            allowed_untested=untested,
        )
        started.append(etcd_member.EtcdMember(settings))
        cleanup.push_async_callback(started[-1].stop)
        await started[-1].start(peers, "new")

    m1, m2, m3 = started
    engine = await etcd.EtcdEngine.connect(m1.settings.socket_path, clock, entropy, give_up_s=60)
    hasty = await etcd.EtcdEngine.connect(m1.settings.socket_path, clock, entropy, give_up_s=3)
    cleanup.push_async_callback(engine.close)

    print("  a write with three members:", await put(engine, b"a", b"written-in-clear"))
    await m3.stop()
    print("  a write with two members:", await put(engine, b"b", b""))
    await m2.stop()
    print("  a write with one member, which is no majority:", await put(hasty, b"c", b""))
    await hasty.close()
    await m2.start(peers, "existing")  # the other ideas need a majority again
    return engine


async def put_secret(store: SealedStore, secret_id: ids.SecretId, name: str, value: bytes) -> None:
    """Create or rotate a secret. Its description and its value are two records, in one write."""
    if stored := store.view.secrets.get(secret_id):
        secret = versions.rotated(stored.record, len(value), NOW, "admin")
    else:
        first = (versions.first_version(len(value), NOW, "admin"),)
        secret = secrets.SecretRecord(
            id=secret_id, name=name, versions=first, next_number=2, created_at=NOW, updated_at=NOW
        )
    value_id = secrets.value_id(secret_id, secret.primary.number)
    content = Create(secrets.SecretValueRecord(id=value_id, value=SecretBytes(value)))
    await store.commit(Write((Replace(stored, secret) if stored else Create(secret), content)))


async def show_encryption(engine: interface.Engine, disk: Path) -> SealedStore:
    """Open a store on etcd, which encrypts each record before etcd sees it."""
    keyring = new_keyring(entropy)
    root_key = SecretBytes(entropy.token(32))
    record = cluster.ClusterRecord(  # idea 3 reads the trust domain; the other fields are filler
        id=cluster.CLUSTER_ID,
        cluster_id=entropy.id(),
        trust_domain=DOMAIN,
        created_at=NOW,
        incarnation_counter=1,
        incarnation_unique="",
        unlock_verifier=SecretBytes(b""),
    )
    await bootstrap_store(engine, keyring, keyring.wrap(root_key, entropy), [record], entropy)
    store = await SealedStore.open(
        engine, keyring, manager_id=ids.ManagerId("m1"), boot="first", clock=clock, entropy=entropy
    )
    cleanup.push_async_callback(store.close)

    await put_secret(store, DB, "db-password", b"first-value")
    log = b"".join(path.read_bytes() for path in disk.glob("m1/member/wal/*.wal"))
    for text in ("written-in-clear", "db-password", "first-value"):  # the first must be found
        print(f"  {text} is on etcd's disk:", text.encode() in log)

    victim = ids.SecretId(entropy.id())
    await put_secret(store, victim, "victim", b"another-value")
    if entry := await engine.read(keyring.engine_key("secret", victim)):  # its description
        await put(engine, entry.key, entry.value[:-1] + bytes([entry.value[-1] ^ 1]))  # one bit
    await store.mark()  # waits until this manager has read all earlier writes
    try:
        print("  reading an altered record gives:", store.view.secrets[victim].record.name)
    except errors.IntegrityError as refusal:
        print("  reading an altered record raises:", type(refusal).__name__)
    return store


def issue(authority: ca.Authority, kind: identity.Kind, subject: str) -> tuple[bytes, bytes, str]:
    """Return a machine's certificate, its key and the serial. Only the request would travel."""
    key = csr.new_key()
    name = identity.SpiffeId(DOMAIN, kind, subject)
    public_key = csr.check_csr(csr.make_csr(key))
    leaf = ca.issue_leaf(authority, public_key, name, timedelta(days=1), clock, entropy)
    serial = callers.serial_text(leaf.serial_number)
    return leaf.public_bytes(Encoding.PEM), csr.key_to_pem(key), serial


async def join(store: SealedStore, authority: ca.Authority, token: JoinToken) -> ids.NodeId:
    """Exchange a token for a certificate, connect with it, and return whom the manager sees."""
    stored = store.view.join_tokens[token.token_id]
    node_id = entropy.id()
    if not token.matches(stored.record.digest):
        raise errors.TokenRefused
    spent = join_tokens.spend(stored.record, clock.now_s(), name="", address="127.0.0.1")
    certificate, key, serial = issue(authority, identity.Kind.NODE, node_id)
    node = members.NodeRecord(id=node_id, name=node_id, created_at=NOW, serials=(serial,))
    await store.commit(Write((Replace(stored, spent), Create(node))))  # both, or neither

    trusted = [authority.certificate.public_bytes(Encoding.DER)]  # a real node checks this first
    manager_tls = tls.server_context(*issue(authority, identity.Kind.MANAGER, "m1")[:2], trusted)
    node_tls = tls.client_context(trusted, certificate, key)
    near, far = socket.socketpair()
    accept = asyncio.to_thread(manager_tls.wrap_socket, near, server_side=True)
    at_manager, at_node = await asyncio.gather(accept, asyncio.to_thread(node_tls.wrap_socket, far))
    with at_manager, at_node:
        manager = tls.peer_identity_of_server(at_node, DOMAIN)
        caller = tls.caller_from_der(at_manager.getpeercert(binary_form=True) or b"")
        role = callers.principal_of(caller, store.view).role
        print(f"  over {at_node.version()}, {manager} sees a {role.value}: {caller.identity}")
    return ids.NodeId(caller.identity.subject)


async def show_identity(store: SealedStore) -> list[ids.NodeId]:
    """Let two nodes join with a token that has two uses, and then a third."""
    root = ca.new_root(DOMAIN, clock, entropy)
    authority = ca.new_intermediate(root, "control", DOMAIN, clock, entropy)
    token = JoinToken.new(root_digest="00" * 32, entropy=entropy)  # see `trusted` in `join`
    invitation = members.JoinTokenRecord(
        id=token.token_id,
        role=members.TokenRole.WORKER,
        digest=token.secret_digest(),
        expires_at=NOW + 3600,
        uses_left=2,
        created_at=NOW,
        created_by="admin",
    )
    await store.commit(Write((Create(invitation),)))
    nodes = [await join(store, authority, token) for _ in range(2)]
    try:
        await join(store, authority, token)
    except errors.TokenRefused as refusal:
        print("  a third node, with the spent token, gets:", type(refusal).__name__)
    return nodes


def deliver(store: SealedStore, node_id: ids.NodeId) -> list[File]:
    """Return the files that a node gets: encrypted for it by the manager, and opened there."""
    node_keys = node_envelope.NodeKeys.generate(node_id)
    session_id = entropy.id()
    files = []
    recipient = node_envelope.Recipient.choose(node_keys.public_keys(), node_id, session_id)
    refused = delivery.find_refusals(store.view, delivery.Path.SESSION, node_id)
    for service in assignments.assignments_of(store.view, node_id, refused=refused).values():
        for file in service.files:
            key = wire.VersionKey(file.secret_id, file.version)
            value = store.open_value(ids.SecretId(file.secret_id), ids.VersionNumber(file.version))
            message = recipient.seal([(key, value)], entropy)  # this crosses the network
            with node_keys.opening() as open_value:
                sealed = node_envelope.staged(message, recipient.suite, session_id)[key]
                files.append(File(file.target, open_value(sealed)))
    return files


async def show_least_privilege(store: SealedStore, first: ids.NodeId, second: ids.NodeId) -> None:
    """Create the service `web`, which refers to the secret, with a task on the first node."""
    reference = services.SecretReference(DB, "db-password", target="password")
    spec = services.ServiceSpec(references=(reference,), uid=WEB_UID, gid=WEB_UID)
    web = services.ServiceRecord(id=WEB, name="web", spec=spec, created_at=NOW, updated_at=NOW)
    await store.commit(Write((Create(web), Create(services.new_task(WEB, first, NOW, "by hand")))))
    print("  the node with the task gets:", [file.target for file in deliver(store, first)])
    print("  the node without a task gets:", deliver(store, second))


def read(path: Path, uid: int | None) -> str:
    """Return what `cat` prints when it runs as a user; None: as the user of this program."""
    done = subprocess.run(
        ["/bin/cat", path],
        user=uid,
        group=uid,
        extra_groups=[] if uid else None,
        env={},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout or done.stderr.rpartition(": ")[2].strip()


async def show_memory(store: SealedStore, node_id: ids.NodeId, run: Path) -> None:
    """Write the service's file to a tmpfs that only its user can read, and rotate it there."""
    uid: int | None
    try:
        mount = ServiceMount.create_kernel(run, "web", WEB_UID, WEB_UID, 1 << 20, 64)
        uid = WEB_UID
    except errors.MountRefused, OSError:  # no right to mount: a directory in /dev/shm instead
        mount = ServiceMount.create_unisolated(run / "web", "web")
        uid = None
    cleanup.callback(mount.revoke)
    mount.publish(deliver(store, node_id))
    print("  the service reads:", read(mount.path / "password", uid))
    await put_secret(store, DB, "db-password", b"second-value")
    mount.publish(deliver(store, node_id))
    print("  after a rotation it reads:", read(mount.path / "password", uid))
    if uid:
        print("  another uid reads:", read(mount.path / "password", uid + 1))
    else:
        print("  NOT SHOWN: the service's own tmpfs, and another uid; try `sudo make five-ideas`")


async def main(program: Path) -> None:
    """Show the five ideas, each on top of the earlier ones, and remove everything."""
    async with cleanup:
        disk = Path(cleanup.enter_context(TemporaryDirectory()))
        memory = Path(cleanup.enter_context(TemporaryDirectory(dir="/dev/shm")))
        memory.chmod(0o711)  # the service's user must reach its mount
        run = memory / "run"
        run.mkdir(mode=0o700)

        print("1. Replication by Raft")
        engine = await show_raft(program, disk, run)
        print("2. Encryption of the store")
        store = await show_encryption(engine, disk)
        print("3. Identity from a join")
        first, second = await show_identity(store)
        print("4. Least privilege")
        await show_least_privilege(store, first, second)
        print("5. Files in memory")
        await show_memory(store, first, memory)


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # no log lines
    with suppress(KeyboardInterrupt):
        asyncio.run(main(Path(sys.argv[1]).resolve()))  # the path of etcd
