"""Reports to the managers which services' files are in use, and which programs lack files.

Finding this out takes a scan of all processes. So the agent scans only in three cases: while a
manager asks about a service, after a mount was removed, and while a program runs without its files.
Source: docs/design/internals.md#a-node-returns.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from typing import Final

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.launch import SECRETS_DIRECTORY
from strongroom.agent.programs.monitoring.mount_users import MountUser, MountUsers
from strongroom.cluster.protocol import wire

PERIOD_S: Final = 3.0

FindUse = Callable[[str], wire.Use]
"""A function that takes a service's name and returns whether its Docker volume is in use."""
FindContainers = Callable[[Callable[[str], bool]], Iterable[tuple[str, str]]]
"""A function that yields (service name, container id) for containers with secret volumes.

Its argument is a predicate that selects services by name. Only running containers count.
"""


def unknown_use(_service: str) -> wire.Use:
    """Report that it is unknown whether a service's volume is in use.

    This is the default `FindUse`: an agent inside a container cannot see the other containers.
    """
    return wire.Use.UNKNOWN


class UseReports:
    """Builds the reports that tell managers whether programs use each service's files.

    All times are seconds on the monotonic clock.
    """

    def __init__(
        self,
        config: AgentConfig,
        table: MountTable,
        find_containers: FindContainers,
        find_use: FindUse = unknown_use,
        awaits_repair: Callable[[str], bool] = lambda _service_id: False,
    ) -> None:
        self._awaits_repair = awaits_repair
        self._table = table
        self._find_containers = find_containers
        self._find_given_use = find_use
        self._sees_processes = config.mounts is MountKind.KERNEL
        self._markers = config.run_dir / "removed-mounts"
        """A directory with an empty file for each removed mount, named by its device number.

        The files let the agent remember the removed mounts across a restart.
        """
        self._devices: set[int] = set()
        self._removed = {
            int(marker.name) for marker in self._markers.glob("*") if marker.name.isdecimal()
        }
        """The device numbers of removed mounts that running programs may still be using."""
        self._moved: Collection[str] = ()
        self._sent: dict[int, wire.UseReport] = {}
        """The last usage report sent on each connection to a manager, by connection id.

        The report also records which services the manager asked about.
        """
        self._is_due = True
        self._look_at_s = 0.0
        self.follow(())

    def follow(self, moved: Collection[str]) -> None:
        """Update the set of tracked mounts after a service was mounted or unmounted.

        `moved` holds the ids of the services that no longer have a task on this node.
        """
        self._moved = moved
        if self._sees_processes:
            devices = {self._table.mount_of(i).device for i in self._table.mounted}
            self._is_due |= not self._devices <= devices
            self._removed = (self._removed | self._devices) - devices
            self._devices = devices

    def respond(self, connection_id: int, request: wire.UseRequest, now_s: float) -> wire.UseReport:
        """Return a report on whether programs use the files of the services in `request`.

        Call `report` afterwards to get updates.
        """
        sent = self._sent[connection_id] = self._build_report(request)
        is_asked = any(report.uses for report in self._sent.values())
        self._is_due, self._look_at_s = is_asked or bool(sent.without_files), now_s + PERIOD_S
        return sent

    def report(self, connection_id: int, now_s: float) -> wire.UseReport | None:
        """Return a new usage report for a manager, or None if none is due or nothing changed."""
        if not self._is_due or now_s < self._look_at_s:
            return None
        self._sent = {
            number: sent for number, sent in self._sent.items() if number >= connection_id
        }
        before = self._sent.get(connection_id, wire.UseReport(0, {}))
        after = self.respond(
            connection_id, wire.UseRequest(before.number, tuple(before.uses)), now_s
        )
        return None if after == before else after

    def _build_report(self, request: wire.UseRequest) -> wire.UseReport:
        asked = request.service_ids
        mounted = self._table.mounted
        present = {i: mounted[i].name for i in asked if i in mounted}
        uses = dict.fromkeys(asked, wire.Use.IDLE)
        deprived: list[wire.ProgramWithoutFiles] = []
        if self._sees_processes:
            users = MountUsers()
            contained = dict(self._find_containers(set(present.values()).__contains__))
            for i, name in present.items():
                uses[i] = wire.Use.RUNNING if name in contained else self._find_use(i, users)
            deprived = sorted(set(self._find_without_files(users)))[: wire.MAX_BLOCKED_CONTAINERS]
        else:
            uses |= {i: self._find_given_use(name) for i, name in present.items()}
        # A crashed program needs its files for the repair, and only this node knows of the crash.
        uses |= dict.fromkeys(filter(self._awaits_repair, asked), wire.Use.RUNNING)
        return wire.UseReport(request.number, uses, tuple(deprived))

    def _find_use(self, service_id: str, users: MountUsers) -> wire.Use:
        mount, service = self._table.mount_of(service_id), self._table.get_mounted(service_id)
        places = {user.mount.mount_point for user in users.of(mount.device)}
        if SECRETS_DIRECTORY in places:
            return wire.Use.RUNNING
        own_place = str(mount.path.resolve())
        is_bound = any(not place.endswith(own_place) for place in places)
        # A packaged daemon may read the files at their own path, also as root.
        may_read = service is not None and (service.account or service.uid in users.uids)
        return wire.Use.UNKNOWN if is_bound or may_read else wire.Use.IDLE

    def _find_without_files(self, users: MountUsers) -> Iterator[wire.ProgramWithoutFiles]:
        mounted = self._table.mounted
        moved = (self._table.mount_of(i) for i in self._moved if i in mounted)
        reduced = [mount for mount in moved if not mount.is_complete]
        # A later mount can have the device of a removed one.
        emptied = [user for user in _select_programs(users, self._removed) if not user.has_files]
        self._remember({user.mount.device for user in emptied})
        for user in (*emptied, *_select_programs(users, (mount.device for mount in reduced))):
            name = user.mount.source.split(":")[1]
            yield wire.ProgramWithoutFiles(name, f"process {user.process.name}")
        served = {service.name for service in mounted.values()} - {
            mount.service for mount in reduced
        }
        for name, container in self._find_containers(lambda name: name not in served):
            yield wire.ProgramWithoutFiles(name, f"container {container}")

    def _remember(self, devices: set[int]) -> None:
        with suppress(OSError):  # then only this process reports them
            for device in self._removed - devices:
                (self._markers / str(device)).unlink(missing_ok=True)
            for device in devices:
                self._markers.mkdir(mode=0o700, exist_ok=True)
                (self._markers / str(device)).touch(mode=0o600)
        self._removed = devices


def _select_programs(users: MountUsers, devices: Iterable[int]) -> Iterator[MountUser]:
    for device in devices:
        for user in users.of(device):
            mount = user.mount
            if mount.mount_point == SECRETS_DIRECTORY and mount.source.startswith("strongroom:"):
                yield user
