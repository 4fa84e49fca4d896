"""Notifies a service that its files changed, by sending a signal or running a command.

The command runs with the service's rights. A pending notification is called a *debt*. It is retried
until it is delivered, even across restarts of the agent. It is no longer needed once all of the
service's programs have restarted with the new files.

This works only for kernel mounts. With given volumes, the agent has no rights in the service's
container. Source: docs/design/internals.md#notifications.
"""

import asyncio
import signal
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from strongroom.agent.host.processes import Program, programs_of
from strongroom.agent.host.state_files import load_state, save_state
from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.cluster.host.system_calls import send_pidfd_signal
from strongroom.cluster.protocol.notices import COMMAND_RUNS, join_notices
from strongroom.cluster.protocol.task_states import NoticeCode
from strongroom.cluster.protocol.wire import ServiceAssignment

log = structlog.get_logger(__name__)

_KILLED: Final = 128 + signal.SIGKILL
_ENDING: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}
_FIRST_LOOK_S: Final = 0.25
_LAST_LOOK_S: Final = 4.0
"""The maximum backoff between checks of the programs that have yet to be notified."""
FIRST_RETRY_S: Final = 10.0
_LAST_RETRY_S: Final = 300.0
"""The maximum backoff before a failed on-change command is retried."""

InPlace = Callable[[], Mapping[str, ServiceAssignment]]
"""A function that returns the assignments of the mounted services, keyed by service id."""


class _Debt(msgspec.Struct):
    """A signal or on-change command that the agent still owes a service whose files changed."""

    programs: frozenset[str]
    """The identities (pid and start time) of the programs that ran when the files changed."""
    unsignalled: set[str] = set()  # msgspec copies it
    signal_error: str = ""
    command_error: str = ""
    awaits_command: bool = False
    """Whether the command has yet to end for the first time."""

    @property
    def is_open(self) -> bool:
        return bool(self.unsignalled or self.signal_error or self.owes_command)

    @property
    def owes_command(self) -> bool:
        return self.awaits_command or bool(self.command_error)


class OnChange:
    """Notifies services that their files have changed, by a signal or an on-change command.

    Each service runs at most one command at a time. If the files change while the command runs,
    however often, the command runs once more afterwards.
    """

    def __init__(
        self,
        commands: ServiceCommands,
        in_place: InPlace,
        path_of: Callable[[str], Path],
        group: asyncio.TaskGroup,
        file: Path,
        *,
        finds_programs: bool = True,
    ) -> None:
        """Load the pending notifications from `file`, where they are also saved later.

        `path_of` takes a service id and returns the directory of that service's files. Pass
        `finds_programs=False` if the agent cannot tell which service a process belongs to.
        """
        self._finds_programs = finds_programs
        self._commands = commands
        self._in_place = in_place
        self._path_of = path_of
        self._group = group
        self._file = file
        saved = load_state(file, dict[str, _Debt]) or {}
        for debt in saved.values():
            if debt.command_error == COMMAND_RUNS:  # how 0.9.0 saved `awaits_command`
                debt.command_error, debt.awaits_command = "", True
        self._services = {i: service for i, service in in_place().items() if i in saved}
        """The services that must still be notified, keyed by service id.

        Each value is the service as last seen. `follow` compares it with the current service.
        """
        self._debts = {i: saved[i] for i in self._services}
        self._saved = msgspec.json.encode(saved)
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._in_command: set[str] = set()

    @property
    def owed(self) -> Collection[str]:
        """The ids of the services with a pending notification."""
        return self._debts.keys()

    def get_notice(self, service_id: str) -> dict[NoticeCode, str]:
        """Return why a service has not been notified of its new files, as a code with its text."""
        debt = self._debts.get(service_id)
        if debt is None:
            return {}
        if debt.awaits_command:
            return {NoticeCode.COMMAND_RUNS: COMMAND_RUNS}
        text = join_notices(debt.signal_error, debt.command_error)
        return {NoticeCode.NOT_NOTIFIED: text} if text else {}

    def notify(self, services: Iterable[ServiceAssignment]) -> None:
        """Send each of `services` its on-change signal, and save the unfinished notifications."""
        for service in services:
            if service.on_change_signal or service.on_change_command:
                self._start_notification(service, self._find_identities(service))
        self._save()

    def begin_due(self, without: Collection[str]) -> None:
        """Start delivering the pending notifications, except to the services in `without`."""
        for service_id in self._debts.keys() - self._tasks.keys() - set(without):
            self._tasks[service_id] = self._group.create_task(
                self._complete_notification(service_id)
            )

    def follow(self) -> None:
        """Update the pending notifications after services were changed or removed.

        A notification is cancelled if its service was removed or renamed, or has a new uid or gid.

        Call this immediately after each change of the mounts. Otherwise a notification could reach
        the wrong service: a new service can reuse the name, uid and path of a removed service.
        """
        services = self._in_place()
        for service_id, before in list(self._services.items()):
            found = services.get(service_id)
            if found is None or _identity(found) != _identity(before):
                self._cancel(service_id)
                del self._debts[service_id], self._services[service_id]
            elif _get_method(found) != _get_method(before):
                # What has not arrived is owed in the new way.
                is_owed = bool(self.get_notice(service_id))
                self._services[service_id] = found
                if is_owed:
                    self._start_notification(found, self._debts[service_id].programs)
                else:
                    self._debts[service_id].unsignalled.clear()
        self._save()

    def cancel(self) -> None:
        """Stop delivering notifications. They stay saved, and resume when the agent restarts."""
        for service_id in list(self._tasks):
            self._cancel(service_id)

    def _cancel(self, service_id: str) -> None:
        self._in_command.discard(service_id)
        if (task := self._tasks.pop(service_id, None)) is not None:
            task.cancel()

    def _save(self) -> None:
        debts = {i: debt for i, debt in self._debts.items() if debt.is_open}
        if (encoded := msgspec.json.encode(debts)) != self._saved:
            save_state(self._file, debts)
            self._saved = encoded

    def _start_notification(self, service: ServiceAssignment, programs: frozenset[str]) -> None:
        if service.service_id not in self._in_command:
            self._cancel(service.service_id)
        debt = _Debt(programs, awaits_command=bool(service.on_change_command))
        self._debts[service.service_id], self._services[service.service_id] = debt, service
        if not service.on_change_signal:
            return
        if not self._finds_programs:
            debt.signal_error = "signals need isolated services; run `strongroom dev` as root"
        elif (name := _signal_name(service)) not in signal.Signals.__members__:
            debt.signal_error = "the signal could not be sent"
        else:
            debt.unsignalled, debt.signal_error = set(programs), f"no program handles {name}"
            self._signal(service, debt, Program.handles)
        if debt.signal_error:
            log.warning("on_change.no_signal", service=service.name, reason=debt.signal_error)

    async def _complete_notification(self, service_id: str) -> None:
        while (debt := self._debts[service_id]).is_open:
            await self._retry(service_id, debt)
        del self._debts[service_id], self._services[service_id], self._tasks[service_id]

    async def _retry(self, service_id: str, debt: _Debt) -> None:
        """Retry a notification until it is delivered or a newer notification replaces it."""
        look_s, retry_s, command_in_s = _FIRST_LOOK_S, FIRST_RETRY_S, 0.0
        while True:
            service = self._in_place()[service_id]
            if debt.unsignalled:
                self._signal(service, debt, Program.surely_handles)
            if debt.command_error and self._is_replaced(service, debt):
                debt.command_error = ""
            if debt.owes_command and command_in_s <= 0:
                self._in_command.add(service_id)
                debt.command_error = await self._run_command(service)
                debt.awaits_command = False
                self._in_command.discard(service_id)
                command_in_s, retry_s = retry_s, min(2 * retry_s, _LAST_RETRY_S)
            self._save()
            if not debt.is_open or debt is not self._debts[service_id]:
                return
            await asyncio.sleep(look_s)
            command_in_s, look_s = command_in_s - look_s, min(2 * look_s, _LAST_LOOK_S)

    def _signal(
        self,
        service: ServiceAssignment,
        debt: _Debt,
        handles: Callable[[Program, signal.Signals], bool],
    ) -> None:
        """Send the service's on-change signal to the programs in `debt` that still need it.

        TERM, INT and QUIT are meant to end programs, so they are always sent.

        HUP, USR1 and USR2 are sent only if `handles(program, signal)` is true. They would kill a
        program that has no handler, such as a backup script. Skipping a program is no error, as
        long as another program handles the signal.
        """
        number = signal.Signals[_signal_name(service)]
        waiting = set()
        for program in self._find_programs(service):
            if number not in _ENDING and not handles(program, number):
                waiting.add(program.identity)
                continue
            try:
                if program.identity in debt.unsignalled:
                    send_pidfd_signal(program.pidfd, number)
                    log.info(
                        "on_change.signalled", service=service.name, signal=number.name, processes=1
                    )
                debt.signal_error = ""
            except (ProcessLookupError, PermissionError):
                waiting.add(program.identity)
        debt.unsignalled &= waiting
        if not debt.unsignalled:
            debt.signal_error = ""

    async def _run_command(self, service: ServiceAssignment) -> str:
        """Run the service's on-change command; return an error message, or "" on success."""
        if service.signing is not None:
            return (
                "the command does not run under a signing policy; use the volume's option signal or"
                " on-change-restart"
            )
        command, timeout_s = service.on_change_command, service.on_change_timeout_s
        try:
            code = await self._commands.run(service.service_id, service.name, command, timeout_s)
        except TimeoutError:
            log.warning("on_change.timed_out", service=service.name)
            return f"the command timed out after {timeout_s:g} s"
        except OSError as error:
            # For example, no process can be created. This must not end the agent.
            log.warning("on_change.not_started", service=service.name, reason=error.strerror)
            return "the command could not be started"
        level = log.info if code == 0 else log.warning
        level("on_change.command_ended", service=service.name, exit_code=code)
        if code == _KILLED and not self._find_identities(service):
            return ""  # it ended with the program, whose next start reads the new files
        return f"the command ended with exit status {code}" if code else ""

    def _is_replaced(self, service: ServiceAssignment, debt: _Debt) -> bool:
        """Return whether all of the service's running programs started after its files changed.

        The result is False if no program is running.
        """
        running = self._find_identities(service)
        return bool(running) and running.isdisjoint(debt.programs)

    def _find_identities(self, service: ServiceAssignment) -> frozenset[str]:
        return frozenset(program.identity for program in self._find_programs(service))

    def _find_programs(self, service: ServiceAssignment) -> Iterator[Program]:
        with suppress(OSError):  # somebody has removed the mount
            yield from programs_of(self._path_of(service.service_id).stat().st_dev, service.uid)


def _identity(service: ServiceAssignment) -> tuple[str, int, int]:
    return service.name, service.uid, service.gid


def _get_method(service: ServiceAssignment) -> tuple[str, tuple[str, ...], float]:
    """Return how a service wants to be notified: (signal, command, timeout of the command)."""
    return service.on_change_signal, service.on_change_command, service.on_change_timeout_s


def _signal_name(service: ServiceAssignment) -> str:
    return f"SIG{service.on_change_signal.removeprefix('SIG')}"
