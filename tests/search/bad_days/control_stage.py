"""Plays a day on the real control layer and store, with models of the nodes.

There is no network and no heartbeat, and time advances in large steps. That is fast enough to play
every day. `simulated_stage` tells whether a failure is only the models' fault.
"""

import asyncio
import contextlib
import tempfile
from collections.abc import Awaitable, Iterator
from pathlib import Path

import msgspec

from strongroom.cluster.control.duties.rotations import RotationDuty
from strongroom.cluster.control.operations.rollouts import RolloutActions
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.secrets import SecretVersions
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.rotations import reports
from strongroom.cluster.dispatcher.receipts import to_stored_held
from strongroom.cluster.manager.reporting import object_findings
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.api.service_specs import HealthDraft, ServiceDraft
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.errors import Conflict, NotFound
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.notices import read_notice
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, ServiceAssignment
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.services import (
    FailureAction,
    MountedVersion,
    TaskRecord,
    TaskStatusRecord,
)
from tests.harness.components.stores import open_sqlite_store, skip_threads_and_disk
from tests.harness.simulation.skipping_loop import SkippingLoop
from tests.search.bad_days.database import FIRST
from tests.search.bad_days.days import Setup
from tests.search.bad_days.node import Node
from tests.search.bad_days.stage import PERIOD_S, Stage
from tests.unit.control.lab import ADMIN, MANAGER, ControlLab, build_service_draft

PAUSES_S = (2, 11, 21, 36)
"""The steps of the clock after a change: past a crash, the proof, the probation and the timeout."""
LATE_PAUSES_S = (2, 11, 2, 19, 36)
"""The same with one more step, just past a late crash."""


class ControlStage(Stage):
    def __init__(self, setup: Setup, lab: ControlLab) -> None:
        super().__init__(setup)
        self._setup, self._lab, self.store = setup, lab, lab.store
        self._complete = asyncio.get_running_loop().run_until_complete
        self._scheduled = Scheduled(lab.requests, lab.entropy, self.database)
        self._rotations = RotationDuty(lab.holder(), lab.entropy, self.database)
        self._versions = SecretVersions(lab.requests, lab.entropy, self.database.has_one_password)
        self._placement = lab.duty()
        self._nodes: dict[NodeId, Node] = {}
        self._deliveries = 0

    async def deploy(self, directory: Path) -> None:
        lab, setup = self._lab, self._setup
        await lab.initialise()
        for name in ("n1", "n2")[: setup.nodes]:
            node = Node(directory / name, lab.clock.now_s, self)
            self._nodes[await lab.join(name)] = node
        # No day is long enough to use up ten retired values.
        await lab.create_secret("db", FIRST.encode(), keep=1)
        await lab.create_secret("other")
        await lab.create_secret("extra")
        hook = "party" if setup.has_hook else ""
        schedule = ScheduleDraft(every_s=PERIOD_S, generator="password", hook=hook)
        await self._scheduled.set_schedule(lab.context(), "db", schedule)
        await lab.services.create(lab.context(), self._draft_service())
        await self._reconcile()
        for node in self._nodes.values():
            node.start_program()
        await self._settle()

    def run(self, command: str, value: str) -> str:
        try:
            self._complete(self._send(command, value))
        except (Conflict, NotFound) as error:
            return error.message
        return ""

    def list_findings(self) -> list[Finding]:
        view = self._lab.view
        return [
            *object_findings.failed_rotations(view, ADMIN),
            *reports.findings(
                view, ADMIN, self._lab.clock.now_s(), self.database.count_usable_passwords
            ),
            *object_findings.failing_services(view, ADMIN),
            *object_findings.paused_rollouts(view, ADMIN),
        ]

    def read_files(self) -> list[str]:
        return [node.files.value for node in self._nodes.values()]

    def ask_programs(self) -> list[str | None]:
        return [node.value for node in self._nodes.values()]

    def switch_program(self, *, on: bool) -> None:
        node = next(iter(self._nodes.values()))
        if on:
            node.start_program()
        else:
            node.stop_program()
            node.report()  # every `exec` has this process's id, so only the gap tells them apart

    def change_program(self, *, stop_s: float = 0.0, has_variables: bool = False) -> None:
        node = next(iter(self._nodes.values()))
        node.stop_s, node.has_variables = stop_s, has_variables

    def switch_agent(self, *, on: bool) -> None:
        node_id, node = next(iter(self._nodes.items()))
        if on:
            node.start_agent()
        else:
            node.is_up = False
        self._complete(self._lab.set_node_state(node_id, NodeState.READY if on else NodeState.DOWN))

    def skip(self, seconds: float) -> None:
        self._lab.clock.advance(seconds)

    def settle(self) -> None:
        self._complete(self._settle())

    def _draft_service(self, *more: str) -> ServiceDraft:
        health = HealthDraft(command=("/bin/true",)) if self._setup.has_check else None
        replicas = self._setup.nodes
        return build_service_draft("web", "db", "other", *more, replicas=replicas, health=health)

    def _send(self, command: str, value: str) -> Awaitable[object]:
        """Call the operation that the command line would request."""
        lab, context = self._lab, self._lab.context()
        match command.split():
            case ["secret", "rotate", name, source, *flags]:
                return self._rotate(name, value if source == "FILE" else None, flags)
            case ["secret", "rollback", name]:
                return self._versions.rollback(context, name, Rollback())
            case ["secret", "rollback", name, "--to", version]:
                return self._versions.rollback(context, name, Rollback(version=int(version)))
            case ["service", "update", name, "--secret-add", secret]:
                return lab.services.update(context, name, self._draft_service(secret))
            case ["service", "rollback", name]:
                return lab.services.rollback(context, name)
            case ["rollout", "rollback" | "resume" as verb, rollout]:
                return getattr(RolloutActions(lab.requests), verb)(context, rollout)
        raise NotImplementedError(command)

    def _rotate(self, name: str, value: str | None, flags: list[str]) -> Awaitable[object]:
        options = dict(zip(flags[::2], flags[1::2], strict=True))
        overlap_s = {None: None, "0s": 0.0}[options.pop("--overlap", None)]
        on_failure = options.pop("--update-failure-action", None)
        canary = int(options.pop("--update-canary", 0)) or None
        assert not options, options
        context = self._lab.context()
        if value is None:
            draft = RotationDraft(overlap_s=overlap_s, on_failure=on_failure)
            return self._scheduled.start(context, name, draft)
        terms = VersionTerms(overlap_s=overlap_s)
        policy = PolicyChange(canary=canary, on_failure=on_failure and FailureAction(on_failure))
        return self._lab.secrets.rotate(context, name, SecretBytes(value.encode()), terms, policy)

    async def _settle(self) -> None:
        await self._reconcile()
        for _ in range(10):
            if await self._stays_quiet():
                return
        raise AssertionError("the files keep changing")

    async def _stays_quiet(self) -> bool:
        """Let `PAUSES_S` pass, but return False as soon as a node gets new files."""
        deliveries = self._deliveries
        for pause_s in LATE_PAUSES_S if self.crashes_late else PAUSES_S:
            self._lab.clock.advance(pause_s)
            for node in self._nodes.values():
                node.advance_program()
            await self._reconcile()
            if self._deliveries != deliveries:
                return False
        return True

    async def _reconcile(self) -> None:
        """Run the nodes and the duties in turn, until none of them has anything to store."""
        view = self._lab.view
        for _ in range(50):
            self._lab.clock.advance(0.001)  # records are ordered by their times
            for task in list(view.tasks.values()):
                if (node := self._nodes[task.record.node_id]).is_up:
                    await self._deliver(task.record, node)
                    await self._report(task.record, node)
            revision = view.revision
            await self._lab.run_rounds(self._placement, 1)
            await self._rotations.round()
            await asyncio.sleep(0.001)  # ends when the loop is idle, and so after the hook's call
            if view.revision == revision:
                return
        raise AssertionError("the duties keep writing")

    async def _deliver(self, task: TaskRecord, node: Node) -> None:
        view, files = self._lab.view, []
        current, earlier = view.services[task.service_id].record, view.holds.spec(task)
        for reference in (earlier or current).spec.references:
            secret, name = view.secrets[reference.secret_id].record, reference.target
            version = view.holds.version(task, secret.id) or secret.primary.number
            files.append(FileSpec(name, secret.id, name, version, None, None, 0o400, False))
        spec_number = earlier.number if earlier else current.spec_number
        service = ServiceAssignment(task.service_id, "web", 0, 0, spec_number, tuple(files))
        if service != node.files.service:
            value = self.store.open_value(files[0].secret_id, files[0].version)
            node.deliver(service, value.reveal().decode())
            self._deliveries += 1
            await self._acknowledge(task, files[0])

    async def _acknowledge(self, task: TaskRecord, file: FileSpec) -> None:
        """Store the receipts from which managers know what a node has once it is down."""
        now_s, where = self._lab.clock.now_s(), (task.node_id, task.service_id)
        for stored in self._lab.view.receipts_of_task(task.service_id, task.node_id):
            if stored.record.version == file.version:
                return
            await self._lab.write(msgspec.structs.replace(stored.record, dropped_at=now_s))
        receipt = ReceiptRecord(
            id=receipt_id(file.secret_id, file.version, *where),
            secret_id=file.secret_id,
            version=file.version,
            node_id=task.node_id,
            service_id=task.service_id,
            issued_at=now_s,
            issued_by=MANAGER,
            acked_at=now_s,
        )
        await self._lab.write(receipt)

    async def _report(self, task: TaskRecord, node: Node) -> None:
        """Store the task's status if it has changed, as the dispatcher does."""
        service, now_s = node.files.service, self._lab.clock.now_s()
        stored = self._lab.view.task_statuses.get(task.id)
        before = stored.record if stored else TaskStatusRecord(id=task.id, spec_number=0, at=now_s)
        since = {(file.secret_id, file.version): file.since for file in before.mounted}
        versions = sorted((file.secret_id, file.version) for file in service.files)
        mounted = tuple(MountedVersion(*key, since.get(key, now_s)) for key in versions)
        healthy = node.check_health() if self._setup.has_check else None
        result = node.report()
        notice = read_notice(result.notice, result.codes)
        status = TaskStatusRecord(
            id=task.id,
            spec_number=service.spec_number,
            mounted=mounted,
            at=before.at if mounted == before.mounted else now_s,
            healthy=healthy,
            health_at=before.health_at if healthy == before.healthy else now_s,
            on_change_error=notice.detail,
            notice_codes=notice.codes,
            fixed_programs=result.fixed_programs,
            held=to_stored_held(result.held),
        )
        if status != before:
            await self._lab.write(status)


@contextlib.contextmanager
def open_control_stage(setup: Setup) -> Iterator[Stage]:
    async def create_stage(directory: Path) -> Stage:
        stores = await stack.enter_async_context(open_sqlite_store(directory, seed=1))
        stage = ControlStage(setup, ControlLab(stores, await skip_threads_and_disk(stores).open()))
        await stage.deploy(directory)
        return stage

    stack = contextlib.AsyncExitStack()
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as root,
        asyncio.Runner(loop_factory=SkippingLoop) as runner,
    ):
        try:
            yield runner.run(create_stage(Path(root)))
        finally:
            runner.run(stack.aclose())
