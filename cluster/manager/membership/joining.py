"""Implements `strongroom join` on the manager that is joining.

The manager requests admission, joins etcd as a non-voting member (a learner), and is then promoted
to a voter. It recognises the right cluster by a digest of the root certificate in the join token.

Every step can be repeated after a crash:

- The manager saves its keys before it sends its request, so a retry gets the same reply.
- If the cluster has removed the learner in the meantime, the local etcd data are wiped.
- If the local etcd data were lost, the learner is removed and added again. Otherwise the leader
  would assume that the learner still had them.

Source: etcd's learner design.
"""

import asyncio
import shutil
from base64 import b64decode
from dataclasses import dataclass, replace
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.config import Config
from strongroom.cluster.host import durable
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.membership.admission import JOIN_PURPOSE, JoinSecrets
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.pki.csr import UNREADABLE, key_from_pem, key_to_pem, make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.pki.trust_bundle import TIMEOUT_S, ProvenCluster, TrustBundle
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import enrolment as api
from strongroom.cluster.protocol.api import managers as manager_api
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.api.enrolment import ETCD_HEADER, FORMAT_HEADER
from strongroom.cluster.protocol.fallback_addresses import guess_api_address
from strongroom.cluster.protocol.https_client import request as send_request
from strongroom.cluster.protocol.responses import checked, parse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal import unlock
from strongroom.cluster.seal.aead import hpke_keypair, hpke_open

_ADMITTED_BEFORE: Final = (
    "the token is refused, but this manager was admitted before: run `strongroom unlock`. If its "
    "join is not complete, check the managers' clocks, and join with an empty data directory and a "
    "new token"
)
CATCH_UP_TIMEOUT_S: Final = 120.0
ROLE_TIMEOUT_S: Final = 10.0
ADMISSION_ATTEMPTS: Final = 25
PEER_PROBES: Final = 10
RETRY_S: Final = 0.2


class _Pending(msgspec.Struct, frozen=True):
    """A temporary key pair (HPKE) for this manager's unfinished join.

    It protects the cluster's keys while they are sent to this manager.
    """

    hpke_private: bytes
    hpke_public: bytes

    def __repr__(self) -> str:
        return "_Pending(<redacted>)"


@dataclass(frozen=True, slots=True)
class Admitted:
    """The state of a joining manager that the cluster has accepted but not yet added to etcd."""

    contents: unlock.SealFileContents
    seal_key: unlock.SealKey
    bundle: TrustBundle
    managers: tuple[str, ...]
    """The API addresses (host:port) of the cluster's managers."""


@dataclass(frozen=True, slots=True)
class Joiner:
    """Sends the requests of a joining manager. Blocking: run it in a thread."""

    config: Config
    entropy: Entropy
    etcd: str
    """The version of this manager's etcd."""

    def ask(
        self, token: JoinToken, unlock_key: unlock.UnlockKey, join_addresses: tuple[str, ...]
    ) -> Admitted:
        """Ask to join the cluster, and save the keys from the response in the seal file.

        The call is safe to repeat until the pending join expires.
        """
        is_first_attempt = not self.config.seal_file.exists()
        contents, seal_key, pending = self._load_or_create_keys(unlock_key)
        cluster = ProvenCluster.prove(join_addresses, token.root_digest)
        body = self._build_request(token, unlock_key, contents, pending)
        try:
            headers = {FORMAT_HEADER: str(NEWEST_FORMAT), ETCD_HEADER: self.etcd}
            response = cluster.send(api.join_manager(body=body), headers)
        except errors.PermissionDenied:
            if contents.manager_id:
                # Admitted with these keys and interrupted later, perhaps already as a voter.
                raise errors.PermissionDenied(_ADMITTED_BEFORE) from None
            # Never admitted with these keys. The next attempt may have another unlock key.
            durable.erase(self.config.seal_file)
            raise
        except errors.Conflict:
            if is_first_attempt:  # refused, as for its etcd: the data directory stays empty
                durable.erase(self.config.seal_file)
            raise
        key = SecretBytes(pending.hpke_private)
        try:
            manager_id, trust_domain = response["manager_id"], response["trust_domain"]
            # A repeated request gets the first response, whose addresses may be outdated.
            advertised = response["managers"]
            reached = guess_api_address(
                cluster.addresses[0], advertised, response.get("join_addresses", ())
            )
            managers = tuple(dict.fromkeys((*advertised, reached)))
            chain = _encode_pem(
                tuple(b64decode(der, validate=True) for der in response["certificate_chain"])
            )
            sealed = b64decode(response["sealed"], validate=True)
            opened = hpke_open(key, JOIN_PURPOSE, pending.hpke_public, sealed)
            secrets = msgspec.msgpack.decode(opened.reveal(), type=JoinSecrets)
        except (errors.MalformedMessage, msgspec.MsgspecError, *UNREADABLE):
            # `from None`: the cause may quote decrypted keys.
            raise errors.MalformedMessage(
                "the manager's answer cannot be read; install the release that the other managers "
                "run, then join again"
            ) from None
        complete = unlock.SealFileContents(
            root_key=SecretBytes(secrets.root_key),
            engine_ca_certificate=secrets.engine_ca_certificate,
            engine_ca_key=SecretBytes(secrets.engine_ca_key),
            tls_certificate_chain=chain,
            tls_key=contents.tls_key,
            manager_id=manager_id,
            trust_domain=trust_domain,
            cluster_id=secrets.cluster_id,
            pending=contents.pending,
        )
        unlock.rewrite_seal_file(self.config.seal_file, seal_key, complete, self.entropy)
        return Admitted(complete, seal_key, cluster.bundle, managers)

    def _build_request(
        self,
        token: JoinToken,
        unlock_key: unlock.UnlockKey,
        contents: unlock.SealFileContents,
        pending: _Pending,
    ) -> api.ManagerJoinRequest:
        csr = make_csr(key_from_pem(contents.tls_key.reveal()))
        return api.ManagerJoinRequest(
            token=token.format(),
            csr=csr,
            hpke_key=pending.hpke_public,
            unlock_verifier=unlock.unlock_verifier(unlock_key),
            name=self.config.name,
            api_address=self.config.api_address,
            join_address=self.config.join_address,
            peer_address=self.config.peer_address,
        )

    def become_learner(self, admitted: Admitted, *, fresh: bool) -> tuple[dict[str, str], bool]:
        """Ask the cluster to add this manager to etcd as a non-voting member (a learner).

        Pass `fresh=True` if this manager has no etcd data on disk. Returns `(members, added)`.
        `members` maps each etcd member's name to its address. `added` is False if this manager is
        still a member from an earlier attempt.
        """
        body = manager_api.LearnerRequest(fresh=fresh)
        members = self._send(admitted, manager_api.add_learner(body=body))
        return members["initial_cluster"], members["added"]

    def become_voter(self, admitted: Admitted) -> None:
        """Ask the cluster to promote this manager to a voting etcd member.

        Raises Unavailable if the local etcd has not caught up with the leader yet.
        """
        self._send(admitted, manager_api.promote_manager())

    def _send[R](self, admitted: Admitted, request: ApiRequest[R]) -> R:
        """Send a request with this manager's new certificate."""
        contents = admitted.contents
        context = client_context(
            admitted.bundle.control, contents.tls_certificate_chain, contents.tls_key.reveal()
        )
        body = request.encode_body()
        response = send_request(
            admitted.managers,
            request.method,
            request.target,
            body=None if body is None else body.reveal(),
            headers=request.headers,
            context=context,
            trust_domain=contents.trust_domain,
            timeout_s=TIMEOUT_S,
        )
        return request.typed_response(parse(checked(response)))

    def complete(self, admitted: Admitted) -> unlock.SealFileContents:
        """Remove the join's temporary key pair from the seal file, and return the new contents."""
        contents = replace(admitted.contents, pending=SecretBytes(b""))
        unlock.rewrite_seal_file(self.config.seal_file, admitted.seal_key, contents, self.entropy)
        return contents

    def _load_or_create_keys(
        self, unlock_key: unlock.UnlockKey
    ) -> tuple[unlock.SealFileContents, unlock.SealKey, _Pending]:
        if self.config.seal_file.exists():
            contents, seal_key = unlock.open_seal_file(self.config.seal_file, unlock_key)
            if not contents.pending:
                raise errors.PermissionDenied(
                    "this manager has joined a cluster already; run `strongroom unlock`, or join "
                    "with an empty data directory"
                )
            return (
                contents,
                seal_key,
                msgspec.msgpack.decode(contents.pending.reveal(), type=_Pending),
            )
        pair = hpke_keypair()
        pending = _Pending(pair.private_key.reveal(), pair.public_key)
        contents = unlock.SealFileContents(
            root_key=SecretBytes(b""),
            engine_ca_certificate=b"",
            engine_ca_key=SecretBytes(b""),
            tls_certificate_chain=b"",
            tls_key=SecretBytes(key_to_pem(new_key())),
            manager_id="",
            trust_domain="",
            cluster_id="",
            pending=SecretBytes(msgspec.msgpack.encode(pending)),
        )
        seal_key = unlock.create_seal_file(
            self.config.seal_file, unlock_key, contents, self.entropy
        )
        return contents, seal_key, pending


def _encode_pem(chain: tuple[bytes, ...]) -> bytes:
    return b"".join(x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM) for der in chain)


async def start_learner(
    joiner: Joiner,
    admitted: Admitted,
    clock: Clock,
    entropy: Entropy,
    engines: engine_start.Engines,
) -> engine_start.StartedEngine:
    """Register this manager as a non-voting etcd member (a learner), and start the local etcd."""
    config = joiner.config
    fresh = not engine_start.has_engine_log(config)
    members, added = await _request_learner(joiner, admitted, fresh=fresh)
    if added or fresh:
        await asyncio.to_thread(shutil.rmtree, config.engine_dir, ignore_errors=True)
    started = await engines.start(
        config,
        "etcd",
        admitted.contents,
        clock,
        entropy,
        initial_cluster=members,
        state="existing",
    )
    try:
        if started.member is not None:
            await _require_peer(sorted(set(members.values()) - {config.peer_address}))
    except BaseException:
        await started.stop()
        raise
    return started


async def _require_peer(peer_addresses: list[str]) -> None:
    """Raise Unavailable unless this machine can reach another manager's etcd.

    At least one of the advertised `peer_addresses` must work, because etcd uses only those.
    """
    for _ in range(PEER_PROBES):
        if await engine_start.find_reachable(peer_addresses):
            return
        await asyncio.sleep(RETRY_S)
    raise errors.Unavailable(
        f"this machine does not reach {' or '.join(peer_addresses)}; open that port, or run `sudo "
        "strongroom setup --advertise ADDRESS` on that manager with an address that this machine "
        "reaches; then repeat this command"
    )


async def _request_learner(
    joiner: Joiner, admitted: Admitted, *, fresh: bool
) -> tuple[dict[str, str], bool]:
    """Ask to be added to etcd, by calling `joiner.become_learner` with retries.

    This manager's certificate has only just been issued. Another manager may not know it yet, and
    may reject the first requests.
    """
    for _ in range(ADMISSION_ATTEMPTS):
        try:
            return await asyncio.to_thread(joiner.become_learner, admitted, fresh=fresh)
        except errors.Unauthenticated:
            await asyncio.sleep(RETRY_S)
    raise errors.Unauthenticated(
        "the other managers do not accept this one's certificate; run the same `strongroom join` "
        "again"
    )


async def wait_for_promotion(
    joiner: Joiner,
    admitted: Admitted,
    started: engine_start.StartedEngine,
    abandoned: asyncio.Event,
) -> None:
    """Ask the cluster repeatedly to make this manager an etcd voter, until the request succeeds.

    Raises Unavailable if the local etcd does not catch up with the leader in time, if etcd keeps
    crashing, or if `abandoned` is set.
    """
    try:
        async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
            while not abandoned.is_set():
                try:
                    await asyncio.to_thread(joiner.become_voter, admitted)
                except errors.Unavailable:
                    started.require_starting()
                    await asyncio.sleep(RETRY_S)
                else:
                    return
    except TimeoutError:
        raise errors.Unavailable(
            "this manager's engine did not catch up; check that the managers reach each other at "
            f"their peer addresses (this one's is {joiner.config.peer_address}), then run "
            "`strongroom join` again"
        ) from None
    raise errors.Unavailable("the join was interrupted")


def require_joined(config: Config, contents: unlock.SealFileContents) -> None:
    """Check that this manager has joined a cluster and still has its storage engine's data.

    Raises Conflict if the seal file's `contents` show an unfinished join. Raises IntegrityError if
    the data are missing. Starting etcd without its data would create a new, empty cluster.
    """
    if contents.pending and not (contents.manager_id and engine_start.has_engine_log(config)):
        raise _make_incomplete_error()
    if not engine_start.has_engine_log(config):
        raise errors.IntegrityError(
            "the engine's data are gone; restore them, or remove this manager and join a new one"
        )


async def finish_interrupted_join(
    config: Config, contents: unlock.SealFileContents, started: engine_start.StartedEngine
) -> unlock.SealFileContents:
    """Complete a join that crashed after this manager became an etcd voter.

    Returns the seal file's `contents`, with the join marked as complete. The other managers are not
    asked, because they may have no quorum until this manager runs.

    If this manager is not a voter yet, etcd is stopped and Conflict is raised. The join must then
    be repeated.
    """
    if not await _is_voter(config, started):
        await started.stop()
        raise _make_incomplete_error()
    return replace(contents, pending=SecretBytes(b""))


async def _is_voter(config: Config, started: engine_start.StartedEngine) -> bool:
    try:
        async with asyncio.timeout(ROLE_TIMEOUT_S):
            while True:
                try:
                    members = (await started.engine.status()).members
                except errors.ClusterError:
                    members = ()
                for member in members:
                    if member.peer_address == config.peer_address:
                        return not member.is_learner
                await asyncio.sleep(RETRY_S)
    except TimeoutError:
        return False


def _make_incomplete_error() -> errors.Conflict:
    return errors.Conflict("this manager's join is not complete; run `strongroom join` again")
