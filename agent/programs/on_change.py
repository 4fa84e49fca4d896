"""Notifies a service that its files changed: by a signal, or by a command that runs as the service.

For kernel mounts only: with given volumes the agent has no rights in the
service's container. Source: docs/how-to/rotate.md#notify-applications.
"""

import asyncio
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from strongroom.agent.programs.processes import programs_of
from strongroom.agent.programs.service_command import ServiceCommands
from strongroom.agent.session.assignments import version_key
from strongroom.cluster.protocol.system_calls import send_pidfd_signal
from strongroom.cluster.protocol.wire import OnChangeResult, ServiceAssignment

log = structlog.get_logger(__name__)

_KILLED: Final = 128 + signal.SIGKILL
_ENDING: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}

InPlace = Callable[[], Mapping[str, ServiceAssignment]]
"""Returns the mounted services by id."""


@dataclass(slots=True, eq=False)
class _Reaction:
    """The notification of one service, while it runs."""

    service: ServiceAssignment
    task: asyncio.Task[None] | None = None
    again: bool = True
    """Whether its files changed since the last notification started."""


class OnChange:
    """Notifies services of new files, each service once at a time.

    All changes during a notification lead to one further notification.
    """

    def __init__(
        self,
        commands: ServiceCommands,
        in_place: InPlace,
        path_of: Callable[[str], Path],
        group: asyncio.TaskGroup,
        *,
        finds_programs: bool = True,
    ) -> None:
        """`path_of`: returns the path of a mounted service's files by its id.

        `finds_programs`: False if the services' programs cannot be told apart.
        """
        self._finds_programs = finds_programs
        self._commands = commands
        self._in_place = in_place
        self._path_of = path_of
        self._group = group
        self._reactions: dict[str, _Reaction] = {}
        self._results: dict[str, tuple[ServiceAssignment, OnChangeResult]] = {}
        """The last result of each service, and the service as it was notified."""
        self._reported: dict[str, tuple[int, int, OnChangeResult]] = {}
        """The last reported result, with its link and the spec's number: a manager forgets it when
        one of them changes."""

    def notify(self, service: ServiceAssignment) -> None:
        """Notify a mounted service of its new files, in a separate task."""
        if not (service.on_change_signal or service.on_change_command):
            return
        reaction = self._reactions.get(service.service_id)
        if reaction is not None:
            reaction.again = True
            return
        reaction = self._reactions[service.service_id] = _Reaction(service)
        reaction.task = self._group.create_task(self._react(reaction))

    def follow(self) -> None:
        """Cancel notifications of services that were removed or changed name, uid or gid.

        Call it directly after each change of the mounts, before anything else runs: a new service
        may have the name, uid and path of a removed one.
        """
        self._forget_obsolete()
        services = self._in_place()
        for service_id, reaction in list(self._reactions.items()):
            found = services.get(service_id)
            if found is None or _identity(found) != _identity(reaction.service):
                self._end(service_id)

    def results(self, link: int) -> tuple[OnChangeResult, ...]:
        """Return the results that were not reported over `link` with the present specs yet, and
        mark them as reported.
        """
        self._forget_obsolete()  # a notification may have ended after its service changed
        services = self._in_place()
        news = []
        for service_id, (_, result) in self._results.items():
            report = (link, services[service_id].spec_number, result)
            if self._reported.get(service_id) != report:
                self._reported[service_id] = report
                news.append(result)
        return tuple(news)

    def cancel(self) -> None:
        """Cancel all notifications."""
        for service_id in list(self._reactions):
            self._end(service_id)

    def _forget_obsolete(self) -> None:
        """Forget the results of services that were removed or are notified in another way now."""
        services = self._in_place()
        for service_id, (notified, _) in list(self._results.items()):
            found = services.get(service_id)
            if found is None or _way(found) != _way(notified):
                del self._results[service_id]
                self._reported.pop(service_id, None)

    def _end(self, service_id: str) -> None:
        task = self._reactions.pop(service_id).task
        if task is not None:
            task.cancel()

    async def _react(self, reaction: _Reaction) -> None:
        service_id = reaction.service.service_id
        while reaction.again:
            reaction.again = False
            service = self._in_place()[service_id]
            errors = []
            if service.on_change_signal and not self._finds_programs:
                errors.append("signals need isolated services; run `strongroom dev` as root")
            elif service.on_change_signal:
                errors.append(_signal(service, self._path_of(service_id)))
            if service.on_change_command:
                errors.append(await self._command(service))
            mounted = tuple(sorted({version_key(file) for file in service.files}, key=str))
            error = "; ".join(filter(None, errors))
            self._results[service_id] = (service, OnChangeResult(service_id, mounted, error))
        del self._reactions[service_id]

    async def _command(self, service: ServiceAssignment) -> str:
        """Run the service's command; return what went wrong, or ""."""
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
        if code == _KILLED and not self._runs(service):
            return ""  # it ended with the program, whose next start reads the new files
        return f"the command ended with exit status {code}" if code else ""

    def _runs(self, service: ServiceAssignment) -> bool:
        device = self._path_of(service.service_id).stat().st_dev
        return any(True for _ in programs_of(device, service.uid))


def _identity(service: ServiceAssignment) -> tuple[str, int, int]:
    return service.name, service.uid, service.gid


def _way(service: ServiceAssignment) -> tuple[str, tuple[str, ...], float]:
    """Return how a service is notified."""
    return service.on_change_signal, service.on_change_command, service.on_change_timeout_s


def _signal(service: ServiceAssignment, mount_path: Path) -> str:
    """Signal the service's programs; return what went wrong, or "".

    HUP, USR1 and USR2 go only to programs that handle them: they would end any other, such as a
    backup or a shell. TERM, INT and QUIT are there to end programs, and go to all of them.
    """
    try:
        number = signal.Signals[f"SIG{service.on_change_signal.removeprefix('SIG')}"]
        device = mount_path.stat().st_dev
    except (KeyError, OSError) as error:
        log.warning("on_change.no_signal", service=service.name, reason=type(error).__name__)
        return "the signal could not be sent"
    running = signalled = 0
    for program in programs_of(device, service.uid):
        running += 1
        if number in _ENDING or program.handles(number):
            with suppress(ProcessLookupError, PermissionError):
                send_pidfd_signal(program.pidfd, number)
                signalled += 1
    level = log.info if signalled or not running else log.warning
    level("on_change.signalled", service=service.name, signal=number.name, processes=signalled)
    return f"no program handles {number.name}" if running and not signalled else ""
