"""Creates a cluster for `strongroom init`, in a way that can be repeated after a crash.

`Founder` generates the cluster's keys and first certificates in memory. `create_store` then starts
the engine and writes the first records. It writes the seal file last.

A marker file exists until the cluster is complete. No client relies on the store yet, so a repeated
`init` may delete it and start again. Without the marker, `init` must never delete a store.
"""

import asyncio
import shutil
from base64 import b64encode
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Final

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT, serial_text
from strongroom.cluster.control.issuing import bundle_response
from strongroom.cluster.control.operations.keys import FIRST, unlock_key_entry
from strongroom.cluster.control.rules.rights.record_changes import with_changes
from strongroom.cluster.host.durable import flush_directory
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.pki import ca
from strongroom.cluster.pki.csr import check_csr, key_to_pem, new_key
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.api.admin import InitRequest, NewCluster
from strongroom.cluster.protocol.errors import AlreadyExists
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.lifetimes import check_lifetimes
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.service_ids import IdRange
from strongroom.cluster.seal import unlock
from strongroom.cluster.seal.keyring import Keyring, new_keyring
from strongroom.cluster.store.key_epochs import bootstrap_store
from strongroom.cluster.store.records import members
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    AuthorityRecord,
    ClusterRecord,
    ManagerRecord,
    ManagerState,
)
from strongroom.cluster.store.records.kinds import Kind as RecordKind
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write

FOUNDING_MARK: Final = "founding"
_SERVICE_IDS: Final = IdRange()


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """A manager's data directory. Methods that modify it block, so call them in a thread."""

    config: Config

    @property
    def has_seal_file(self) -> bool:
        """Whether this manager has founded or joined a cluster, or has begun to join one."""
        return self.config.seal_file.exists()

    def require_no_data(self) -> None:
        """Raise AlreadyExists if the directory has a store that a new cluster would overwrite.

        Call this when there is no seal file. Data left by an interrupted `strongroom init` are
        ignored.
        """
        if engine_start.has_engine_data(self.config) and not self._mark.exists():
            raise AlreadyExists(
                "the data directory has engine data but no seal file; restore the seal file, or "
                "choose an empty data directory"
            )

    def remove_unfounded(self) -> None:
        """Delete the data of an interrupted `init`."""
        if self._mark.exists():
            if self.config.engine_dir.exists():
                shutil.rmtree(self.config.engine_dir)
            self._mark.unlink()

    def begin_founding(self) -> None:
        """Create the marker file that shows that a cluster is being created.

        Any data left by an interrupted `strongroom init` are deleted first.
        """
        self.remove_unfounded()
        self._mark.touch(mode=0o600)
        flush_directory(self.config.data_dir)

    def end_founding(self) -> None:
        """Remove the marker file that flags the new cluster as unfinished.

        Call this once the seal file exists. A leftover marker is dangerous: if the seal file were
        lost later, `strongroom init` would delete the store as unfinished.
        """
        self._mark.unlink(missing_ok=True)

    @property
    def _mark(self) -> Path:
        return self.config.data_dir / FOUNDING_MARK


@dataclass(frozen=True, slots=True)
class Founding:
    """The keys and records of a new cluster."""

    keyring: Keyring
    contents: unlock.SealFileContents
    records: tuple[Record, ...]
    reply: NewCluster
    """The response to the first operator: a certificate and the cluster's addresses."""


@dataclass(frozen=True, slots=True)
class Founder:
    """Creates the keys and records of a new cluster; writes nothing to a disk."""

    config: Config
    clock: Clock
    entropy: Entropy

    def found(
        self,
        trust_domain: str,
        unlock_key: unlock.UnlockKey,
        operator: str,
        csr: bytes,
        *,
        node_ttl_s: float,
        service_ttl_s: float = 3_600.0,
        service_ids: IdRange = _SERVICE_IDS,
    ) -> Founding:
        """Generate the keys and records that found a new cluster. Nothing is stored yet.

        `operator` is the first admin's name, and `csr` is their certificate request. `node_ttl_s`
        and `service_ttl_s` are certificate lifetimes. `service_ids` is the range of uids and gids
        for services. Raises InvalidRequest if an argument is invalid.
        """
        check_name(operator)
        check_lifetimes(node_ttl_s, service_ttl_s)
        now = self.clock.now_s()
        authorities = new_authority_records(trust_domain, self.clock, self.entropy)
        root, control, workload = (
            ca.Authority.from_der(record.certificate, record.private_key) for record in authorities
        )
        cluster = msgspec.structs.replace(
            self._cluster_record(trust_domain, unlock_key, now, node_ttl_s),
            unlock_keys=(
                unlock_key_entry(
                    FIRST,
                    unlock_key.half,
                    now,
                    str(SpiffeId(trust_domain, Kind.OPERATOR, operator)),
                ),
            ),
            service_ttl_s=service_ttl_s,
            first_service_id=service_ids.first,
            last_service_id=service_ids.last,
        )
        manager, contents = self.manager(cluster, control, now)
        leaf = ca.issue_leaf(
            control,
            check_csr(csr),
            SpiffeId(trust_domain, Kind.OPERATOR, operator),
            timedelta(seconds=cluster.operator_ttl_s),
            self.clock,
            self.entropy,
        )
        operator_record = members.OperatorRecord(
            id=operator,
            role=members.OperatorRole.ADMIN,
            created_at=now,
            serials=(serial_text(leaf.serial_number),),
            not_after=leaf.not_valid_after_utc.timestamp(),
        )
        bundle = TrustBundle(
            roots=(_der(root),), control=(_der(control),), workload=(_der(workload),)
        )
        reply: NewCluster = {
            "cluster_id": cluster.cluster_id,
            "trust_domain": trust_domain,
            "manager_id": manager.id,
            "name": operator,
            "role": members.OperatorRole.ADMIN.value,
            "certificate_chain": [
                b64encode(der).decode() for der in (leaf.public_bytes(Encoding.DER), _der(control))
            ],
            "bundle": bundle_response(bundle),
            "managers": [self.config.api_address],
            "join_addresses": [self.config.join_address],
        }
        return Founding(
            keyring=new_keyring(self.entropy),
            contents=contents,
            records=(
                cluster,
                *authorities,
                manager,
                operator_record,
                # The names are reserved, or a second operator or manager could take them and
                # replace these records.
                members.NameRecord(
                    id=members.name_id(RecordKind.MANAGER, manager.name), owner=manager.id
                ),
                members.NameRecord(
                    id=members.name_id(RecordKind.OPERATOR, operator), owner=operator
                ),
            ),
            reply=reply,
        )

    def _cluster_record(
        self, trust_domain: str, unlock_key: unlock.UnlockKey, now: float, node_ttl_s: float
    ) -> ClusterRecord:
        return ClusterRecord(
            id=CLUSTER_ID,
            cluster_id=self.entropy.id(),
            trust_domain=trust_domain,
            created_at=now,
            incarnation_counter=int(now),
            incarnation_unique=self.entropy.id(),
            unlock_verifier=unlock_key.half.verifier,
            node_ttl_s=node_ttl_s,
            alive_at=now,
        )

    def manager(
        self, cluster: ClusterRecord, control: ca.Authority, now: float
    ) -> tuple[ManagerRecord, unlock.SealFileContents]:
        """Create a cluster's first manager, and return its record and its seal file's contents.

        The contents include a new root key, etcd CA and TLS key. `control` is the CA that signs the
        manager's certificate.
        """
        manager_id = self.entropy.id()
        key = new_key()
        leaf = ca.issue_leaf(
            control,
            key.public_key(),
            SpiffeId(cluster.trust_domain, Kind.MANAGER, manager_id),
            timedelta(seconds=cluster.manager_ttl_s),
            self.clock,
            self.entropy,
            (self.config.advertise,),
        )
        engine = ca.new_engine_authority(self.clock, self.entropy)
        engine_certificate, engine_key = engine.to_der()
        record = ManagerRecord(
            id=manager_id,
            name=self.config.name,
            state=ManagerState.ACTIVE,
            api_address=self.config.api_address,
            join_address=self.config.join_address,
            peer_address=self.config.peer_address,
            joined_at=now,
            serials=(serial_text(leaf.serial_number),),
        )
        chain = leaf.public_bytes(Encoding.PEM) + control.certificate.public_bytes(Encoding.PEM)
        contents = unlock.SealFileContents(
            root_key=SecretBytes(self.entropy.token(32)),
            engine_ca_certificate=engine_certificate,
            engine_ca_key=engine_key,
            tls_certificate_chain=chain,
            tls_key=SecretBytes(key_to_pem(key)),
            manager_id=manager_id,
            trust_domain=cluster.trust_domain,
            cluster_id=cluster.cluster_id,
        )
        return record, contents


def new_authority_records(
    trust_domain: str, clock: Clock, entropy: Entropy
) -> tuple[AuthorityRecord, ...]:
    """Return a new root, control and workload authority, in this order."""
    root = ca.new_root(trust_domain, clock, entropy)
    control = ca.new_intermediate(root, "control", trust_domain, clock, entropy)
    workload = ca.new_intermediate(root, "workload", trust_domain, clock, entropy)
    anchor = ca.trust_anchor(workload, entropy).public_bytes(Encoding.DER)
    return (
        _authority_record("root", root),
        _authority_record("control", control),
        msgspec.structs.replace(_authority_record("workload", workload), anchor=anchor),
    )


def _authority_record(role: str, authority: ca.Authority) -> AuthorityRecord:
    certificate, key = authority.to_der()
    serial = serial_text(authority.certificate.serial_number)
    return AuthorityRecord(
        id=f"{role}-{serial}", role=role, certificate=certificate, private_key=key
    )


def _der(authority: ca.Authority) -> bytes:
    return authority.certificate.public_bytes(Encoding.DER)


@dataclass(frozen=True, slots=True)
class FoundedStore:
    """A new cluster and its running engine."""

    founding: Founding
    seal_key: unlock.SealKey
    started: engine_start.StartedEngine


async def create_store(
    config: Config,
    request: InitRequest,
    unlock_key: unlock.UnlockKey,
    clock: Clock,
    entropy: Entropy,
    engines: engine_start.Engines,
) -> FoundedStore:
    """Create a cluster in an empty data directory. Raises InvalidRequest and engine errors."""
    directory = DataDirectory(config)
    founding = Founder(config, clock, entropy).found(
        request.trust_domain,
        unlock_key,
        request.operator,
        request.csr,
        node_ttl_s=request.node_ttl_s,
        service_ttl_s=request.service_ttl_s,
        service_ids=IdRange.parse(request.service_ids) if request.service_ids else IdRange(),
    )
    kind: engine_start.EngineKind = "etcd" if request.engine == "etcd" else "sqlite"
    await asyncio.to_thread(directory.begin_founding)
    started = await engines.start(config, kind, founding.contents, clock, entropy)
    try:
        await engine_start.wait_for_engine(started)
        wrapped = founding.keyring.wrap(founding.contents.root_key, entropy)
        await bootstrap_store(started.engine, founding.keyring, wrapped, founding.records, entropy)
        seal_key = await asyncio.to_thread(
            unlock.create_seal_file, config.seal_file, unlock_key, founding.contents, entropy
        )
    except BaseException:
        await started.stop()
        raise
    directory.end_founding()
    return FoundedStore(founding, seal_key, started)


async def audit_founding(store: SealedStore, founding: Founding, now_s: float) -> None:
    """Write the audit entry of `init`, which names the first admin, manager and unlock key."""
    entry = AuditEntry(
        at=now_s, caller=LOCAL_ROOT.name, action="cluster.init", resource="cluster", allowed=True
    )
    await store.commit(Write((), (with_changes(entry, map(Create, founding.records)),)))
