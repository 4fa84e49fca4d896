"""A test cluster for scheduled rotations whose hook changes a password in an external system."""

from collections.abc import Callable
from typing import Any

from strongroom.cluster.control.duties.rotations import RotationDuty
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.rules.rotations import reports
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records.secrets import RotationRecord, SecretRecord, VersionState
from strongroom.cluster.store.steps import Write
from tests.harness.fakes.hooks import CredentialIssuer
from tests.unit.control.lab import ADMIN, ControlLab

EVERY_S = 86_400.0
MOVES = 12


class RotationLab:
    """A cluster whose service `web` on node `n1` uses the secret `db`. The secret's rotation hook
    calls a fake external system.
    """

    def __init__(self, control: ControlLab) -> None:
        self.control = control
        self.party = CredentialIssuer()
        self.scheduled = Scheduled(control.requests, control.entropy, self.party)
        self.node_id = NodeId("")

    async def initialise(self, *, hook: str = "party", every_s: float = EVERY_S) -> None:
        """Create the secret `db`, and deliver it to the service `web` on a new node `n1`. Schedule
        the secret to rotate every `every_s` seconds through the rotation hook named `hook`.
        """
        control = self.control
        self.node_id = await control.join("n1")
        # With one retired value, a few rotations show whether a value is protected.
        await control.create_secret("db", b"first", keep=1)
        self.party.accepted.add(b"first")
        await control.create_service("web", "db")
        await control.run_rounds(control.duty())
        await self.apply()
        draft = ScheduleDraft(every_s=every_s, generator="password", hook=hook)
        await self.scheduled.set_schedule(control.context(), "db", draft)

    def duty(self, guarded: Callable[[Write], Write] = lambda write: write) -> RotationDuty:
        """Return a new instance of the background job that rotates secrets. It remembers nothing of
        earlier runs, as on a manager that has just become the leader.
        """
        return RotationDuty(self.control.holder(guarded), self.control.entropy, self.party)

    async def start(self, **draft: object) -> str:
        """Request a rotation of the secret `db` with the options in `draft`, and return the id
        under which its progress can be looked up.
        """
        return str((await self.request(**draft))["operation"])

    async def request(self, name: str = "db", **draft: Any) -> dict[str, Any]:
        """Request a rotation of the secret `name` with the options in `draft`, and return the body
        of the manager's response.
        """
        body = RotationDraft(**draft) if draft else None
        return (await self.scheduled.start(self.control.context(), name, body)).body

    def inspect_rotation(self, operation: str = "") -> dict[str, Any]:
        """Return the data that `strongroom secret rotation db` displays."""
        return self.scheduled.inspect(ADMIN, "db", operation)

    def findings(self, principal: Principal = ADMIN) -> list[str]:
        """Return the warnings about secret rotations and unrevoked passwords that `strongroom
        status` would show to the operator `principal`.
        """
        found = reports.findings(
            self.control.view,
            principal,
            self.control.clock.now_s(),
            self.party.count_usable_passwords,
        )
        return [str(row["why"]) for row in found]

    async def apply(self) -> None:
        """Simulate the agent on node `n1` reporting that it has mounted the current version of the
        secret `db`. Then run the background job that advances rollouts.
        """
        await self.control.report_mounted("web", self.node_id, {"db": self.secret.primary.number})
        await self.control.run_rounds(self.control.duty())

    async def carry_out(self, moves: int = MOVES, step_s: float = 0.0) -> None:
        """Drive a secret rotation forward by `moves` steps. Each step runs the rotation job once,
        simulates the agent mounting the secret's current version, and advances the test clock by
        `step_s` seconds.
        """
        duty = self.duty()
        for _ in range(moves):
            await duty.round()
            await self.apply()
            if step_s:
                self.control.clock.advance(step_s)

    @property
    def secret(self) -> SecretRecord:
        """The current record of the secret `db`."""
        stored = self.control.view.secret_by_name("db")
        assert stored is not None
        return stored.record

    @property
    def rotation(self) -> RotationRecord:
        """The stored record of the most recently started secret rotation."""
        found = [stored.record for stored in self.control.view.rotations.values()]
        return max(found, key=lambda record: (record.started_at, record.finished_at is None))

    def value(self, number: int | None = None) -> bytes | None:
        """Return the decrypted value of version `number` of the secret `db`, by default of its
        current version. Return None if that value is not in the store.
        """
        secret_id = SecretId(self.secret.id)
        version = VersionNumber(number or self.secret.primary.number)
        if self.control.view.secret_values.version(secret_id, version) is None:
            return None
        return self.control.store.open_value(secret_id, version).reveal()

    def state(self, number: int) -> VersionState | None:
        """Return the state of version `number` of the secret `db`, or None if there is no such
        version.
        """
        return next((v.state for v in self.secret.versions if v.number == number), None)
