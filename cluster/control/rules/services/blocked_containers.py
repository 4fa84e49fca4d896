"""Reports containers that wait for their secret files, and programs that lost their files. Pure.

The code calls a container that cannot start without its files *blocked*. Messages, JSON and the
manual call it "held".

Each volume of a container names a service. Only operators who may view that service see the
container. The name of a nonexistent service is protected too, because it could be a misspelling of
a hidden service's name. Only operators who may view unlabelled services see such a name.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from strongroom.cluster.control.policy import Principal, Role, in_reach, sees_all
from strongroom.cluster.control.rules.findings import ASK_AN_ADMIN, about, unhealthy, weak
from strongroom.cluster.protocol.api.services import HeldContainer
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.store.records.members import (
    BlockedStart,
    EngineState,
    NodeRecord,
    NodeState,
)
from strongroom.cluster.store.view import View

MAX_NAMED: Final = 10
"""The maximum number of services or nodes that `status` lists by name."""
MAX_CONTAINERS: Final = 3
"""The maximum number of containers that one warning of `strongroom status` lists by name."""


class _Blocked(NamedTuple):
    node: NodeRecord
    start: BlockedStart


def describe_for_service(view: View, service: str) -> list[HeldContainer]:
    """Return the containers, on all nodes, that wait for the files of the named `service`."""
    return [
        {
            "node": node.name,
            "node_id": node.id,
            "container": start.container,
            "volume": start.volume,
            "reason": start.reason,
        }
        for node, start in _list_blocked(view)
        if start.service == service
    ]


def describe_missing_service(view: View, service: str) -> str:
    """Return a message about the containers that wait for a nonexistent service, or ""."""
    blocked = [entry for entry in _list_blocked(view) if entry.start.service == service]
    if not blocked:
        return ""
    return (
        f"there is no service {service!r}, and so {_name_containers(blocked)} held; create the"
        " service, or correct the volume's option service: see `strongroom service ls`"
    )


def findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a finding for `strongroom status` for each service with blocked containers.

    Only services that `principal` may view are named, up to `MAX_NAMED`. A final finding counts the
    blocked containers of all other services.
    """
    blocked = _list_blocked(view)
    visible: dict[str, list[_Blocked]] = {}
    for entry in blocked:
        stored = view.service_by_name(entry.start.service)
        if in_reach(principal, stored.record.spec.labels if stored is not None else {}):
            visible.setdefault(entry.start.service, []).append(entry)
    named = sorted(visible)[:MAX_NAMED]
    for service in named:
        first = visible[service][0].start
        exists = view.service_by_name(service) is not None
        command = f"service ps {service}" if exists else "service ls"
        text = quote_as_text(f"{_name_containers(visible[service])} held: {first.reason}")
        yield unhealthy(
            Code.CONTAINER_HELD, text, about("service", service if exists else ""), see=command
        )
    shown = {_identify(entry) for service in named for entry in visible[service]}
    if rest := len({_identify(entry) for entry in blocked} - shown):
        where = "see `strongroom service ls`" if len(visible) > MAX_NAMED else ASK_AN_ADMIN
        why = f"containers that are held: {rest}{' more' if named else ''}"
        yield unhealthy(Code.CONTAINER_HELD, why, about("service"), step=where)


def without_files_findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a finding for `strongroom status` for each program that runs without its files.

    Only programs of services that `principal` may view are named, up to `MAX_NAMED`. A final
    finding counts all other such programs.
    """
    programs = [entry for entry in _list_reported(view) if not entry.start.volume]
    visible = []
    for node, start in programs:
        stored = view.service_by_name(start.service)
        if not in_reach(principal, stored.record.spec.labels if stored is not None else {}):
            continue
        text = f"{start.container} on node {node.name} runs without the files of service"
        text = quote_as_text(f"{text} {start.service}")
        name = stored.record.name if stored is not None else ""
        step = f"start it where `strongroom service ps {name}` shows a task"
        step = f"stop it, or {step if name else 'create the service again'}"
        visible.append(
            unhealthy(Code.PROGRAM_WITHOUT_FILES, text, about("service", name), step=step)
        )
    yield from visible[:MAX_NAMED]
    if rest := len(programs) - len(visible[:MAX_NAMED]):
        why = f"programs that run without their files: {rest}{' more' if visible else ''}"
        step = "" if visible else ASK_AN_ADMIN
        yield unhealthy(Code.PROGRAM_WITHOUT_FILES, why, about("service"), step=step)


def manual_start_findings(view: View, principal: Principal) -> Iterator[Finding]:
    """Yield a warning for each node whose agent is unable to start containers.

    On such a node, a blocked container must be started by hand after its files arrive.
    """
    nodes = [(node, report) for node, report in _list_engines(view) if report.cannot_start]
    may_name = sees_all(principal) or principal.role is Role.LOCAL_ROOT
    named = nodes[:MAX_NAMED] if may_name else []
    then = "held containers need `docker compose up -d` when their files arrive, as after a reboot"
    code, step = Code.NODE_CANNOT_START_CONTAINERS, "see docs/how-to/compose.md#held-containers"
    for node, engine in named:
        reason = quote_as_text(engine.cannot_start)
        why = f"node {node.name} cannot start containers ({reason}), so {then}"
        yield weak(code, why, about("node", node.name), step=step)
    if rest := len(nodes) - len(named):
        why = f"nodes that cannot start containers: {rest}{' more' if named else ''}; {then}"
        yield weak(code, why, about("node"), step=step)


def _list_engines(view: View) -> list[tuple[NodeRecord, EngineState]]:
    """Return each ready node with its report about blocked containers, sorted by node name.

    Nodes that are not ready are skipped, because their reports are outdated.
    """
    found = []
    for status in view.node_statuses.intact():
        engine = status.record.engine
        if engine is None or status.record.state is not NodeState.READY:
            continue
        node = view.nodes.get_intact(status.record.id)
        if node is not None and node.record.revoked_at is None:
            found.append((node.record, engine))
    return sorted(found, key=lambda pair: pair[0].name)


def _list_blocked(view: View) -> list[_Blocked]:
    return [entry for entry in _list_reported(view) if entry.start.volume]


def _list_reported(view: View) -> list[_Blocked]:
    return [_Blocked(node, start) for node, engine in _list_engines(view) for start in engine.held]


def _identify(blocked: _Blocked) -> tuple[str, str]:
    """Return the pair (container description, node name) for a blocked container.

    The pair is used to count a container only once, even if it waits for several volumes.
    """
    start = blocked.start
    name = f"container {start.container}" if start.container else f"a container of {start.volume}"
    return name, blocked.node.name


def _name_containers(blocked: list[_Blocked]) -> str:
    """Return the start of a sentence about containers, such as "container db on node n1 is"."""
    names = [f"{name} on node {node}" for name, node in dict.fromkeys(map(_identify, blocked))]
    return f"{join_first(names, MAX_CONTAINERS)} {'is' if len(names) == 1 else 'are'}"
