"""Fills a manager's store with secrets, as many as a long-lived cluster has.

    python -m tests.search.scale.filling DATA_DIRECTORY ENGINE FIRST COUNT SEED TEAMS < UNLOCK_KEY

Creating 100,000 secrets through the API would keep a client and a manager busy for minutes. So this
program writes the same records directly with the manager's storage code, in larger transactions.
It runs as a separate process, so that its memory is freed afterwards.
"""

import asyncio
import hashlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.requests import get_engine_socket
from strongroom.cluster.control.operations.contents import value_record
from strongroom.cluster.control.rules.secrets.versions import first_version
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage.engine_start import SQLITE_FILE
from strongroom.cluster.protocol.ids import ManagerId, SecretId, VersionNumber, format_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord, name_id
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Step, Write
from tests.harness.clusters.running import ManagerProcess

_SECRETS_PER_WRITE: Final = 40
_WRITES_AT_ONCE: Final = 16


def derive_value(seed: int, name: str, version: int) -> bytes:
    """Return the value for `version` of the secret `name`, derived reproducibly from `seed`."""
    return hashlib.sha256(f"{seed}/{name}/{version}".encode()).hexdigest().encode()


def format_secret_name(number: int) -> str:
    """Return the name of the secret with this number."""
    return f"secret-{number:06}"


def fill_store(
    manager: ManagerProcess, unlock_key: str, first: int, count: int, seed: int, teams: int = 0
) -> None:
    """Write `count` secrets, numbered from `first`, directly into the store of `manager`.

    With SQLite, stop the manager first. With etcd, the manager must be running, because etcd stops
    with it.

    The values are computed from `seed`. `teams` is the number of teams that share the secrets,
    through labels such as `team=t0`. Unless it is 0, the secrets also get different modification
    times.
    """
    data = manager.base / "data"
    engine = get_engine_socket(manager) if manager.running else data / "engine" / SQLITE_FILE
    words = [str(data), str(engine), str(first), str(count), str(seed), str(teams)]
    command = [sys.executable, "-m", "tests.search.scale.filling", *words]
    subprocess.run(command, input=unlock_key.encode(), check=True)


async def _fill(
    data_dir: Path, path: Path, unlock_key: bytes, first: int, count: int, seed: int, teams: int
) -> None:
    key = UnlockKey.parse(SecretBytes(unlock_key))
    contents, _ = open_seal_file(data_dir / "seal", key)
    clock, entropy = Clock(), Entropy()
    engine: Engine = (
        await EtcdEngine.connect(path, clock, entropy)
        if path.is_socket()
        else await SqliteEngine.open(path, clock)
    )
    try:
        wrapped = await load_wrapped_keyring(engine)
        assert wrapped is not None, "the store has no keyring"
        store = await SealedStore.open(
            engine,
            Keyring.unwrap(contents.root_key, wrapped),
            root_key=contents.root_key,
            manager_id=ManagerId(contents.manager_id),
            boot=entropy.id(),
            clock=clock,
            entropy=entropy,
        )
        try:
            numbers = range(first, first + count)
            starts = range(0, count, _SECRETS_PER_WRITE)
            waiting = (numbers[start : start + _SECRETS_PER_WRITE] for start in starts)
            async with asyncio.TaskGroup() as group:
                for _ in range(_WRITES_AT_ONCE):
                    group.create_task(_write_batches(store, waiting, seed, teams))
        finally:
            await store.close()
    finally:
        await engine.close()


async def _write_batches(
    store: SealedStore, waiting: Iterator[range], seed: int, teams: int
) -> None:
    now_s = Clock().now_s()
    for numbers in waiting:
        steps = tuple(
            step for number in numbers for step in _build_steps(number, seed, now_s, teams)
        )
        entry = AuditEntry(
            at=now_s, caller="operator/admin", action="secret.create",
            resource=f"secret/{format_secret_name(numbers[0])}", allowed=True,
            detail=f"{len(numbers)} more",
        )  # fmt: skip
        await store.commit(Write(steps, (entry,)))


def _build_steps(number: int, seed: int, now_s: float, teams: int) -> list[Step]:
    """Return the store writes that create one test secret, as `Secrets.create` would.

    `number` determines the secret's name. See `fill_store` for `seed` and `teams`.
    """
    name, secret_id = format_secret_name(number), SecretId(format_id(Entropy().token(16)))
    value = SecretBytes(derive_value(seed, name, 1))
    record = SecretRecord(
        id=secret_id,
        name=name,
        versions=(first_version(len(value), now_s, "admin"),),
        next_number=2,
        created_at=now_s,
        updated_at=now_s - (int(secret_id[:4], 36) if teams else 0),
        labels={"team": f"t{number % teams}"} if teams else {},
    )
    return [
        Create(record),
        Create(NameRecord(id=name_id(Kind.SECRET, name), owner=secret_id)),
        Create(value_record(secret_id, VersionNumber(1), value)),
    ]


if __name__ == "__main__":
    program, data_argument, engine_argument, *number_arguments = sys.argv
    key_input = sys.stdin.buffer.read().strip()
    asyncio.run(
        _fill(Path(data_argument), Path(engine_argument), key_input, *map(int, number_arguments))
    )
