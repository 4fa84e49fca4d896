"""Helpers that drive a root key rotation step by step on in-process managers."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from strongroom.cluster.control.duties.audit import AuditDuty
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.features.audit_reports.operations import AuditArchives
from strongroom.cluster.manager.keys.root_key import RootKeyDuty, RootKeyShares
from strongroom.cluster.manager.keys.unlocking import SealFile
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.fakes.entropy import SeededEntropy
from tests.unit.backup.lab import ADA


@dataclass
class Manager:
    """The parts of one manager that a root key rotation involves: the file with its encrypted root
    key (`seal`), its store, and its background jobs.
    """

    seal: Path
    store: SealedStore
    shares: RootKeyShares
    duty: RootKeyDuty
    audit: AuditDuty
    archives: AuditArchives
    cases: UseCases

    @classmethod
    def open(cls, seal: Path, key: UnlockKey, store: SealedStore, cases: UseCases) -> Manager:
        """Decrypt the root key file `seal` with the unlock key `key`, and return a manager that
        uses this file and `store`.
        """
        contents, seal_key = open_seal_file(seal, key)
        clock = cases.requests.clock
        entropy = SeededEntropy(int.from_bytes(cases.manager_id.encode()))
        exports, own = seal.parent / "audit", cases.own
        trim = AuditTrim(store, clock, entropy, exports, cases.manager_id)
        audit = AuditDuty(trim, clock, own, ())
        file = SealFile(seal, contents, seal_key, entropy)
        shares = RootKeyShares(file, store, cases.manager_id, entropy)
        holder = DutyHolder(store, clock, own, lambda write: write, lambda: {cases.manager_id})
        duty = RootKeyDuty(holder, shares, audit.look_soon)
        archives = AuditArchives(cases.requests, exports, cases.manager_id)
        return cls(seal, store, shares, duty, audit, archives, cases)

    async def fetch_rotation(self) -> dict[str, Any]:
        """Return the current progress of the root key rotation."""
        await self.store.barrier()
        return dict(self.cases.root_key.show(ADA))


async def advance_rotation(*managers: Manager, rounds: int = 8) -> None:
    """Advance a root key rotation by running the managers' background jobs `rounds` times.

    All given managers exchange keys. The first of them also coordinates the rotation.
    """
    for _ in range(rounds):
        for manager in managers:
            await manager.store.barrier()
            await manager.shares.exchange_keys()
        await managers[0].duty.round()
        await managers[0].audit.look()
