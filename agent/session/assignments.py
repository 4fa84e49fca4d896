"""Plans the steps that turn a node's mounted services into its assigned services.

The managers have validated service names and file names, but this module validates them again
because they become paths on the node. This module must not do any IO. Source:
docs/design/internals.md#what-the-agent-accepts.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import msgspec

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.ids import check_service_name, check_target

_PERMISSIONS = 0o777
_HIGHEST_ID = 2**32 - 2


@dataclass(frozen=True, slots=True)
class Remove:
    """A planned action: wipe a service's files and unmount its tmpfs."""

    service: wire.ServiceAssignment


@dataclass(frozen=True, slots=True)
class Publish:
    """Replace the files of a mounted service."""

    service: wire.ServiceAssignment
    changed: bool
    """Whether the new files differ from the mounted files.

    If False, only the service's manifest is updated, and the service is not notified.
    """


@dataclass(frozen=True, slots=True)
class Mount:
    """Create the mount of a service and publish its files."""

    service: wire.ServiceAssignment


Action = Remove | Publish | Mount


@dataclass(frozen=True, slots=True)
class Plan:
    """The ordered actions that update the mounts, and the reason for each refused service."""

    actions: tuple[Action, ...]
    refused: Mapping[str, str]


def version_key(file: wire.FileSpec) -> wire.VersionKey:
    """Return the secret version that a file holds."""
    return wire.VersionKey(file.secret_id, file.version)


def describe_versions(service: wire.ServiceAssignment) -> dict[str, str]:
    """Map each file name of `service` to a string that changes with the file's content."""
    versions = {file.target: f"{file.secret_id}:{file.version}" for file in service.files}
    # A template can insert any other file.
    of_all = hashlib.sha256(repr(sorted(versions.items())).encode()).hexdigest()
    return versions | {file.target: of_all for file in service.files if file.template}


def share_inserts(service: wire.ServiceAssignment) -> wire.ServiceAssignment:
    """Return an equal copy of `service` that uses less memory.

    Each template lists its *inserts*: the secrets and configs that fill its placeholders. The copy
    stores equal inserts only once.
    """
    if not any(file.template for file in service.files):
        return service
    shared: dict[wire.Inserted, wire.Inserted] = {}
    files = tuple(
        msgspec.structs.replace(
            file, template=tuple(shared.setdefault(insert, insert) for insert in file.template)
        )
        if file.template
        else file
        for file in service.files
    )
    return msgspec.structs.replace(service, files=files)


def plan(
    desired: Iterable[wire.ServiceAssignment],
    mounted: Mapping[str, wire.ServiceAssignment],
    *,
    share_uid: bool,
) -> Plan:
    """Return the actions that turn the `mounted` services (keyed by id) into `desired`.

    Removals come first. They free names and uids, and must happen even if a later action fails. A
    service whose new assignment is refused keeps its current files.

    `share_uid` lets several services have the same uid. This is safe if Docker mounts the volumes,
    because the agent owns the files there.
    """
    wanted = {service.service_id: service for service in desired}
    # What is mounted has been validated before.
    changed = {i: s for i, s in wanted.items() if s.fault or s != mounted.get(i)}
    refused = {i: fault for i, service in changed.items() if (fault := find_fault(service))}
    # A refused service keeps its old name and uid, which can conflict with another service: repeat
    # until there is no new conflict.
    while clashes := _find_clashes(wanted, mounted, refused, share_uid=share_uid):
        refused |= clashes
    return Plan(_list_actions(wanted, mounted, refused), refused)


def find_fault(service: wire.ServiceAssignment) -> str:
    """Return why a service is invalid by itself, regardless of other services; empty if valid."""
    if service.fault:
        return service.fault
    try:
        check_service_name(service.name)
        for file in service.files:
            check_target(file.target)
    except InvalidName as error:
        return error.message
    targets = [file.target for file in service.files]
    if service.certificate and not set(targets).isdisjoint(wire.CERTIFICATE_TARGETS):
        return "a file has the same target as the certificate; give the reference another"
    if len(set(targets)) != len(targets):
        return "two files share a target; give each reference its own"
    if any(file.mode & ~_PERMISSIONS for file in service.files):
        return "a file mode may have permission bits only"
    owners = [service.uid, service.gid]
    owners += [o for f in service.files for o in (f.uid, f.gid) if o is not None]
    if any(not 0 <= owner <= _HIGHEST_ID for owner in owners):
        return "a uid or gid is out of range"
    return ""


def _find_clashes(
    wanted: Mapping[str, wire.ServiceAssignment],
    mounted: Mapping[str, wire.ServiceAssignment],
    refused: Mapping[str, str],
    *,
    share_uid: bool,
) -> dict[str, str]:
    """Find the services in `wanted` whose name or uid is taken by another service.

    Returns {service id: error message}. Services in `mounted` have priority. Services that are
    already in `refused` are skipped. If `share_uid` is true, uids are not compared.
    """
    unchanged = [mounted[i] for i in refused if i in mounted]
    names = {service.name for service in unchanged}
    uids = {service.uid for service in unchanged}
    clashes: dict[str, str] = {}
    # Mounted services have priority, then lower ids.
    for service_id in sorted(wanted.keys() - refused.keys(), key=lambda i: (i not in mounted, i)):
        service = wanted[service_id]
        if service.name in names:
            clashes[service_id] = "another service on this node has the same name"
        elif service.uid in uids and not share_uid:
            clashes[service_id] = (
                "another service on this node has the same uid; give each service its own"
            )
        else:
            names.add(service.name)
            uids.add(service.uid)
    return clashes


def _list_actions(
    wanted: Mapping[str, wire.ServiceAssignment],
    mounted: Mapping[str, wire.ServiceAssignment],
    refused: Mapping[str, str],
) -> tuple[Action, ...]:
    removals: list[Action] = []
    publications: list[Action] = []
    mounts: list[Action] = []
    for service_id, old in sorted(mounted.items()):
        new = wanted.get(service_id)
        if new is None:
            removals.append(Remove(old))
        elif service_id in refused or new == old:
            continue
        elif _owner(new) != _owner(old):
            # Directory, socket and all files change owner: a new mount is simpler than changing
            # each of them.
            removals.append(Remove(old))
            mounts.append(Mount(new))
        else:
            publications.append(Publish(new, changed=_files(new) != _files(old)))
    mounts += [
        Mount(service)
        for service_id, service in sorted(wanted.items())
        if service_id not in mounted and service_id not in refused
    ]
    return (*removals, *publications, *mounts)


def _owner(service: wire.ServiceAssignment) -> tuple[str, int, int, bool]:
    """Return the service's settings that decide who owns its mount.

    Changing any of them requires a new mount. Having a signing policy is one of them, because the
    files then belong to the agent instead of the service.
    """
    return (service.name, service.uid, service.gid, service.signing is not None)


def _files(service: wire.ServiceAssignment) -> tuple[frozenset[wire.FileSpec], bool]:
    return frozenset(service.files), service.certificate
