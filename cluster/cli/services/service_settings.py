"""Lists a service's settings under their flag names, to compare specs or to create it again.

A new spec must first be normalised, for example by filling in defaults. This module does that
without asking a manager, so `--dry-run` works with every release.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from strongroom.cluster.cli.shared.changes import Entries, Value
from strongroom.cluster.client.service_changes import references_of
from strongroom.cluster.protocol.api import service_specs
from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.parsing import format_duration

_PARTS: Final[Mapping[str, type[Body]]] = {
    "on_change": service_specs.OnChangeDraft,
    "update": service_specs.UpdateDraft,
    "health": service_specs.HealthDraft,
}
_FLAGS: Final = {
    "update-on-failure": "update-failure-action",
    "health-command": "health-cmd",
    "health-replace-after": "health-replace",
}
"""Maps the name of a service setting to the name of its flag, where the two differ."""


def list_settings(spec: service_specs.ServiceSpec | service_specs.ServiceDraft) -> Entries:
    """Return the secrets, configs, labels, constraints and other settings of a spec."""
    fields: Mapping[str, Any] = spec.to_json() if isinstance(spec, Body) else spec
    references = [service_specs.ReferenceDraft(**reference) for reference in fields["references"]]
    return {
        "secret": _list_sources([reference for reference in references if not reference.config]),
        "config": _list_sources([reference for reference in references if reference.config]),
        "label": fields["labels"],
        "constraint": {"".join(text.split()): "" for text in fields["constraints"]},
        "setting": dict(_list_others(fields)),
    }


def list_create_flags(spec: service_specs.ServiceSpec) -> Iterator[str]:
    """Yield the arguments with which `service create` gives a new service the settings `spec`.

    They include the arguments of the service's commands, which may hold a password.
    """
    for reference in references_of(spec):
        options = _format_options(reference)
        yield "--config" if reference.config else "--secret"
        yield f"source={reference.source},{options}" if options else reference.source
    for flag, entries in (
        ("--label", [f"{key}={value}" for key, value in spec["labels"].items()]),
        ("--constraint", spec["constraints"]),
        ("--placement-pref", spec.get("placement_prefs", ())),
    ):
        for entry in entries:
            yield from (flag, entry)
    defaults = dict(_list_others({"replicas": 1}))
    for name, value in _list_others({**spec, "placement_prefs": ()}):
        if value != defaults.get(name):
            yield from _format_flag(name, value)


def _format_flag(name: str, value: Value) -> tuple[str, ...]:
    if (name, value) == ("replicas", "global"):
        return ("--global",)
    if isinstance(value, tuple):
        return f"--{name}", value[0] if name == "health-url" else json.dumps(value)
    return (f"--{name}", value) if value else (f"--{name}",)


def restored_spec(present: Entries, former: service_specs.ServiceSpec) -> service_specs.ServiceSpec:
    """Predict the spec that a service would have after `service rollback`.

    The result is normally `former`, the previous spec. `present` lists the current settings.

    Only an admin may let a service use a Unix account. So a rollback never brings an account back,
    and never removes constraints from a service that has an account. The managers apply the same
    rule in their own `restored_spec`.
    """
    if not former.get("account"):
        return former
    if former.get("account") != present["setting"].get("account"):
        return {**former, "account": ""}
    if set(present["constraint"]) <= set(former["constraints"]):
        return former
    return {**former, "constraints": list(present["constraint"])}


def _list_sources(references: list[service_specs.ReferenceDraft]) -> dict[str, str]:
    """Map the name of each secret or config in `references` to its options, as text.

    An option is, for example, the file's mode. Default options are omitted. A name that is mounted
    twice gets both sets of options, joined with "and".
    """
    options: dict[str, list[str]] = {}
    for reference in references:
        options.setdefault(reference.source, []).append(_format_options(reference))
    return {
        source: " and ".join(sorted(text or "defaults" for text in texts)) if any(texts) else ""
        for source, texts in options.items()
    }


def _format_options(reference: service_specs.ReferenceDraft) -> str:
    """Format the non-default options of a reference in the syntax of `--secret`."""
    mode, version = str(reference.mode).zfill(4), str(reference.version).lstrip("0")
    options = {
        "target": None if reference.target in {"", reference.source} else reference.target,
        "uid": reference.uid,
        "gid": reference.gid,
        "mode": None if mode == service_specs.ReferenceDraft.mode else mode,
        "version": None if version == service_specs.ReferenceDraft.version else version,
        "on-lease-loss": None if reference.on_lease_loss == "keep" else reference.on_lease_loss,
        "lease": reference.lease_s and format_duration(reference.lease_s),
    }
    given = [f"{name}={value}" for name, value in options.items() if value is not None]
    return ",".join([*given, "previous"] if reference.previous else given)


def _list_others(fields: Mapping[str, Any]) -> Iterator[tuple[str, Value]]:
    values = {
        "replicas": "global" if fields.get("global") else fields["replicas"],
        **{name: fields.get(name) for name in ("uid", "gid", "account", "certificate", "logs")},
        "placement-pref": " then ".join(fields.get("placement_prefs", ())),
    }
    for part, body in _PARTS.items():
        # A draft without an update policy has the default one.
        if (given := fields.get(part)) is not None or body is service_specs.UpdateDraft:
            complete = body(**given or {})
            values |= {f"{part}_{name}": getattr(complete, name) for name in body.__annotations__}
    for name, value in values.items():
        if value is not None and value is not False and value not in ("", (), []):
            flag = name.removesuffix("_s").replace("_", "-")
            yield _FLAGS.get(flag, flag), _format_value(name, value)


def _format_value(name: str, value: object) -> Value:
    match value:
        case True:
            return ""
        case list() | tuple():
            return tuple(value)
        case str() if name == "health_url":  # like a command, it may contain a password
            return (value,)
        case str() if name == "on_change_signal":
            return value.upper().removeprefix("SIG")
        case int() | float() if name.endswith("_s"):
            return format_duration(value)
        case _:
            return str(value)
