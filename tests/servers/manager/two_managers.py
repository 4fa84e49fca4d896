"""A fixture of two managers on etcd, for tests in which one manager is lost."""

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage.engine_start import StartedEngine, start_engine
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest, RecoverRequest
from strongroom.cluster.protocol.ids import Incarnation
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import SealFileContents, UnlockKey
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState, RecoveryKeyRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import (
    JoinTokenRecord,
    Level,
    NameRecord,
    TeamRecord,
    TokenRole,
    name_id,
)
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import build_secret_record, build_value_record
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.etcd_cluster import require_etcd
from tests.harness.servers.id_tokens import build_sign_on_record
from tests.servers.manager.lifecycles import run_manager

YES = RecoverRequest(data_may_be_lost=True)


def create_manager_config(base: Path, name: str) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    data_dir, run_dir = base / name / "data", base / name / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700, parents=True)
    return Config(name, "127.0.0.1", data_dir, run_dir, api, join, peer, etcd=require_etcd())


@dataclass
class TwoManagers:
    """The configurations and keys of a cluster of two managers, for tests of quorum recovery. The
    tests treat the manager `lost` as failed, and recover the cluster on `survivor`.
    """

    survivor: Config
    lost: Config
    key: str = ""
    before: Incarnation = field(default_factory=lambda: Incarnation(0, ""))
    contents: SealFileContents | None = None

    async def start_lost(self, members: dict[str, str] | None = None) -> StartedEngine:
        """Start the etcd member of the manager that the tests treat as failed. On its first start,
        `members` must map the name of each etcd member to its peer address.
        """
        assert self.contents is not None
        return await start_engine(
            self.lost, "etcd", self.contents, Clock(), Entropy(),
            initial_cluster=members, state="existing",
        )  # fmt: skip


def _build_records(lost: Config) -> tuple[Record, ...]:
    """Return sample store records that a quorum recovery must remove or disable. They describe the
    failed manager `lost`, two join tokens, and several kinds of access rights.
    """
    return (
        build_sign_on_record(),
        TeamRecord(id="red", members={}, groups={"dev": Level.USE}, grants={}, created_at=0.0),
        RecoveryKeyRecord(
            id="k", public_key=b"k" * 32, proof_key=SecretBytes(b"p" * 32), created_at=0.0,
            created_by="",
        ),
        ManagerRecord(
            id="m2-id", name="m2", state=ManagerState.ACTIVE, api_address=lost.api_address,
            join_address=lost.join_address, peer_address=lost.peer_address, joined_at=0.0,
            serials=("aa",),
        ),
        NameRecord(id=name_id(Kind.MANAGER, "m2"), owner="m2-id"),
        *(
            JoinTokenRecord(
                id=role.value, role=role, digest=b"d", expires_at=4e9, uses_left=1,
                created_at=0.0, created_by="ada",
            )
            for role in (TokenRole.MANAGER, TokenRole.WORKER)
        ),
    )  # fmt: skip


@pytest.fixture
async def two(tmp_path: Path) -> TwoManagers:
    """Create a cluster of two managers on etcd, store one secret in it, and return it with both
    managers stopped.
    """
    two = TwoManagers(create_manager_config(tmp_path, "m1"), create_manager_config(tmp_path, "m2"))
    async with run_manager(two.survivor) as manager:
        two.key = manager.new_unlock_key()
        csr = make_csr(new_key())
        await manager.init(
            InitRequest(
                unlock_key=two.key,
                engine="etcd",
                trust_domain="test.strongroom",
                operator="ada",
                csr=csr,
            )
        )
        serving = manager.serving()
        two.contents, two.before = serving.contents, serving.store.incarnation
        creations = (
            build_secret_record("s", 1),
            build_value_record("s", 1, b"kept"),
            *_build_records(two.lost),
        )
        await serving.store.commit(Write(tuple(map(Create, creations))))
        context = RequestContext(Principal(None, "ada", Role.ADMIN), Entropy().id(), "")
        await UnlockKeys(serving.cases.requests).add(
            context, "bob", UnlockKey.generate(Entropy()).for_cluster()
        )
        assert serving.started.etcd is not None
        membership = serving.started.etcd.membership
        members = await membership.add_learner(two.lost.peer_address)
        named = {member.name or two.lost.name: member.peer_address for member in members}
        second = await two.start_lost(named)
        (learner,) = (member for member in members if member.is_learner)
        await membership.promote(learner.member_id)
        await second.stop()
    return two
