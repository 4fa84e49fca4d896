"""Converts service specs between Strongroom's format and Docker's format. Pure.

A Docker client reads a spec, modifies it, and sends the whole spec back. Docker's format cannot
express all of Strongroom's settings. So the received spec is merged into the stored spec, instead
of replacing it.

A value in an unsupported Docker field is refused, because it would have no effect. Source:
`ServiceSpec` in the Docker Engine API, version 1.47.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from strongroom.cluster.api.bodies import convert_body
from strongroom.cluster.features.docker_api.fields import select_known_fields
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.api.service_specs import Reference, ServiceDraft, ServiceSpec
from strongroom.cluster.protocol.errors import InvalidReference, InvalidRequest

SourceIds = Mapping[tuple[str, bool], str]
"""Maps a `(name, is_config)` pair to the id of the secret or config with that name."""
FindId = Callable[[str, bool], str | None]
"""A function that takes `(name, is_config)` and returns the id of that secret or config.

It returns None if the object does not exist, or if it is hidden from the operator.
"""

_NANOSECONDS: Final = 1_000_000_000
_LONGEST_NS: Final = 2**63
_SPREAD: Final = "spread="
_DIRECTORY: Final = "/run/secrets/"
_DOCKERS_MODE: Final = 0o444
_OWN_MODE: Final = "0440"
_ID_DIGITS: Final = 10
_INSTEAD: Final = {
    "ForceUpdate": "nodes restart nothing; `strongroom secret rotate` gives a service new values",
    "Healthcheck": "see the --health flags of `strongroom service update --help`",
    "User": "use `strongroom service update` with --uid and --gid",
}
_FILES_ONLY: Final = (
    "a service gets files and runs no container; change its secrets, configs, labels, placement, "
    "replicas or update policy"
)
_NO_RESTART: Final = (
    "the files change, but unlike in Swarm, a program is restarted or signalled only if you have "
    "set that up; see docs/how-to/rotate.md#what-your-program-needs"
)


def show_spec(name: str, spec: ServiceSpec, source_ids: SourceIds) -> api.DockerServiceSpec:
    """Convert a service's spec to Docker's format, omitting settings that Docker lacks."""
    references = spec["references"]
    container: api.DockerContainerSpec = {
        "Image": "",
        "User": _user(spec),
        "Secrets": [
            {
                "File": _show_file(reference, spec),
                "SecretID": source_ids[reference["source"], False],
                "SecretName": reference["source"],
            }
            for reference in references
            if not reference["config"]
        ],
        "Configs": [
            {
                "File": _show_file(reference, spec),
                "ConfigID": source_ids[reference["source"], True],
                "ConfigName": reference["source"],
            }
            for reference in references
            if reference["config"]
        ],
    }
    placement: api.DockerPlacement = {
        "Constraints": spec["constraints"],
        "Preferences": [
            {"Spread": {"SpreadDescriptor": preference.removeprefix(_SPREAD)}}
            for preference in spec["placement_prefs"]
        ],
    }
    replicated: api.DockerMode = {"Replicated": {"Replicas": spec["replicas"]}}
    return {
        "Name": name,
        "Labels": spec["labels"],
        "TaskTemplate": {"ContainerSpec": container, "Placement": placement},
        "Mode": {"Global": {}} if spec["global"] else replicated,
        "UpdateConfig": {
            "Parallelism": spec["update"]["parallelism"],
            "Delay": round(spec["update"]["delay_s"] * _NANOSECONDS),
            "Monitor": round(spec["update"]["monitor_s"] * _NANOSECONDS),
            "FailureAction": spec["update"]["on_failure"],
        },
    }


def _user(spec: ServiceSpec) -> str:
    return f"{spec['uid']}:{spec['gid']}"


def _show_file(reference: Reference, spec: ServiceSpec) -> api.DockerFile:
    return {
        "Name": reference["target"],
        "UID": str(reference["uid"] if reference["uid"] is not None else spec["uid"]),
        "GID": str(reference["gid"] if reference["gid"] is not None else spec["gid"]),
        "Mode": int(reference["mode"], 8),
    }


# The fields of Docker's spec that have a meaning here.


class _File(Body):
    Name: str = ""
    UID: str = "0"
    GID: str = "0"
    Mode: int = _DOCKERS_MODE


class _Secret(Body):
    File: _File = _File()
    SecretID: str = ""
    SecretName: str


class _Config(Body):
    File: _File = _File()
    ConfigID: str = ""
    ConfigName: str


class _Container(Body):
    User: str = ""
    Secrets: Sequence[_Secret] = ()
    Configs: Sequence[_Config] = ()


class _Spread(Body):
    SpreadDescriptor: str


class _Preference(Body):
    Spread: _Spread


class _Placement(Body):
    Constraints: Sequence[str] = ()
    Preferences: Sequence[_Preference] = ()


class _Task(Body):
    ContainerSpec: _Container
    Placement: _Placement = _Placement()


class _Replicated(Body):
    Replicas: int = 1


class _Global(Body):
    pass


class _Mode(Body):
    Replicated: _Replicated | None = None
    Global: _Global | None = None


class _Update(Body):
    Parallelism: int = 0
    Delay: int = 0
    Monitor: int = 0
    FailureAction: str = ""


class _Spec(Body):
    Name: str = ""
    Labels: Mapping[str, str] = {}
    TaskTemplate: _Task
    Mode: _Mode = _Mode()
    UpdateConfig: _Update | None = None


def changed_spec(
    present: ServiceSpec, body: api.DockerServiceUpdate, find_id: FindId
) -> tuple[ServiceDraft, list[str]]:
    """Apply a Docker update request to a service's spec, and return (new spec, warnings).

    `present` is the current spec, and `body` is the request. `find_id` is used to check that the
    ids of secrets and configs in the request match their names.

    Raises InvalidRequest for a change that Strongroom does not support, and InvalidReference for an
    invalid secret or config entry.
    """
    reference = "ServiceSpec in the reference of Docker's API"
    sent = convert_body(select_known_fields(vars(body), _Spec, _refusal), _Spec, reference)
    container, placement = sent.TaskTemplate.ContainerSpec, sent.TaskTemplate.Placement
    if container.User not in {"", _user(present)}:
        raise _refusal("TaskTemplate.ContainerSpec.", "User")
    references, warnings = _references(present, container, find_id)
    if not present["on_change"] and _list_files(references) != _list_files(present["references"]):
        warnings.append(_NO_RESTART)
    # Docker's command sorts them, which is no change.
    is_same = set(placement.Constraints) == set(present["constraints"])
    changed = {
        **present,
        **_replicas(present, sent.Mode),
        "name": sent.Name,
        "labels": sent.Labels,
        "references": references,
        "constraints": present["constraints"] if is_same else placement.Constraints,
        "placement_prefs": [
            _SPREAD + preference.Spread.SpreadDescriptor for preference in placement.Preferences
        ],
        "update": _update_policy(present, sent.UpdateConfig),
    }
    return convert_body(changed, ServiceDraft), warnings


def _list_files(references: Sequence[Mapping[str, object]]) -> set[tuple[object, ...]]:
    return {(file["target"], file["source"], file["config"]) for file in references}


def _refusal(path: str, field: str) -> InvalidRequest:
    """Return the error for an unsupported field of a Docker service spec.

    The message omits the field's value, because a field such as `Env` may contain a password.
    """
    name = field[:40] if field.isascii() and field.isalpha() else "<unknown field>"
    return InvalidRequest(f"{path}{name} cannot be set here: {_INSTEAD.get(field, _FILES_ONLY)}")


def _replicas(present: ServiceSpec, mode: _Mode) -> Mapping[str, object]:
    if (mode.Replicated if present["global"] else mode.Global) is not None:
        raise InvalidRequest(
            "a service's mode cannot be changed here; use `strongroom service update`"
        )
    return {} if mode.Replicated is None else {"replicas": mode.Replicated.Replicas}


def _update_policy(present: ServiceSpec, sent: _Update | None) -> Mapping[str, object]:
    if sent is None:
        return present["update"]
    if sent.FailureAction not in {"", "pause", "continue", "rollback"}:
        raise InvalidRequest("the failure action of an update is pause, continue or rollback")
    return {
        **present["update"],
        "parallelism": sent.Parallelism,
        "delay_s": max(-1, min(sent.Delay, _LONGEST_NS)) / _NANOSECONDS,
        "monitor_s": max(-1, min(sent.Monitor, _LONGEST_NS)) / _NANOSECONDS,
        "on_failure": sent.FailureAction or present["update"]["on_failure"],
    }


def _references(
    present: ServiceSpec, container: _Container, find_id: FindId
) -> tuple[list[Mapping[str, object]], list[str]]:
    """Convert the secrets and configs in a Docker container spec into (references, warnings).

    `present` is the service's current spec. Its files keep their order, and new files come last. A
    warning is returned for each file whose mode will differ from the requested mode.
    """
    before = {reference["target"]: reference for reference in present["references"]}
    sent = [
        (secret.SecretName, False, secret.SecretID, secret.File) for secret in container.Secrets
    ]
    sent += [
        (config.ConfigName, True, config.ConfigID, config.File) for config in container.Configs
    ]
    references: list[Mapping[str, object]] = []
    warnings = []
    for source, config, source_id, file in sent:
        if source_id and find_id(source, config) not in {None, source_id}:
            raise InvalidReference(f"{source!r} has another id than the one sent; look it up again")
        target = file.Name.removeprefix(_DIRECTORY) or source
        old = before.get(target)
        access = _access(present, old, file)
        references.append(
            {
                **_inherited(old, source, config),
                **access,
                "source": source,
                "config": config,
                "target": target,
            }
        )
        if int(str(access["mode"]), 8) != file.Mode:
            warnings.append(f"{target} has mode {access['mode']} instead of Docker's default 0444")
    places = {target: place for place, target in enumerate(before)}
    return sorted(
        references, key=lambda reference: places.get(str(reference["target"]), len(places))
    ), warnings


def _inherited(old: Reference | None, source: str, config: bool) -> Mapping[str, object]:
    """Return the fields that a file's new reference inherits from its `old` reference.

    `old` is None for a new file. `source` names the secret that the file will contain, or the
    config if `config` is true. A pinned version is inherited only if the source stays the same.
    """
    if old is None:
        return {}
    if (old["source"], old["config"]) == (source, config):
        return old
    return {**old, "version": "primary", "previous": old["previous"] and not config}


def _access(present: ServiceSpec, old: Reference | None, file: _File) -> Mapping[str, object]:
    """Return the uid, gid and mode for a secret or config file in a Docker service spec.

    `present` is the service's current spec, and `old` is the file's current reference, if any.

    If the user specifies nothing, Docker clients send owner root and mode 0444. That would let
    every account on the node read the file, so this combination is ignored. An existing file then
    keeps its owner and mode. A new file gets Strongroom's defaults.
    """
    uid = _owner("uid", file.UID, present["uid"], old["uid"] if old is not None else None)
    gid = _owner("gid", file.GID, present["gid"], old["gid"] if old is not None else None)
    mode = f"{file.Mode:04o}"
    if file.Mode == _DOCKERS_MODE and {file.UID, file.GID} <= {"", "0"}:
        mode = old["mode"] if old is not None else _OWN_MODE
    return {"uid": uid, "gid": gid, "mode": mode}


def _owner(what: str, text: str, of_service: int, before: int | None) -> int | None:
    """Parse `text`, the uid or gid that a Docker client sent for a file.

    Docker clients send 0 when the user has specified nothing. So "0" and "" return `before`, the
    file's current setting.

    None means that the file inherits the service's id, which is `of_service`. `what` names the
    field in error messages.
    """
    if text in {"", "0"}:
        return before
    if not (text.isascii() and text.isdigit() and len(text) <= _ID_DIGITS):
        raise InvalidReference(f"the {what} of a file is a number; omit it for the service's own")
    return None if int(text) == of_service and before != of_service else int(text)
