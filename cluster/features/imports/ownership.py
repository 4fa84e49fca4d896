"""Decides whether a command such as `secret import` may change an object that already exists.

All teams share one namespace, so an object with the expected name is not necessarily the user's.
Each function returns the reason for refusing the change, or "" if it has no objection.
"""

from collections.abc import Iterable, Mapping

from strongroom.cluster.client.output import cell
from strongroom.cluster.client.service_changes import target_of
from strongroom.cluster.protocol.api.service_specs import Reference, ReferenceDraft, ServiceSpec


def explain_lacking_labels(present: Mapping[str, str], given: Mapping[str, str]) -> str:
    """Return a message if an object lacks any of the labels that the user gave, or else "".

    `present` has the object's labels, and `given` has the user's. Both key and value must match.
    """
    lacking = {key: value for key, value in given.items() if present.get(key) != value}
    labels = f"the labels {cell(dict(present))}" if present else "no labels"
    return f"has {labels}, not {cell(lacking)}" if lacking else ""


def explain_conflicting_labels(present: Mapping[str, str], given: Mapping[str, str]) -> str:
    """Return a message if a label has different values in `present` and `given`, or else "".

    `present` has the object's labels, and `given` has the user's. For example, `team=a` conflicts
    with `team=b`. A missing label is not a conflict.
    """
    return explain_lacking_labels(present, {key: given[key] for key in given if key in present})


def explain_commands(name: str, spec: ServiceSpec, wanted: Iterable[ReferenceDraft]) -> str:
    """Return an error message if a service's commands could leak newly added files, or "".

    A service's health and on-change commands can read its files, and somebody else may have set
    them. So the user must check these commands first. `wanted` lists the files that the service
    should have.
    """
    commands = [
        words
        for words, part in (("health", spec.get("health")), ("on-change", spec.get("on_change")))
        if part is not None and part.get("command")
    ]
    present = set(map(_content_of, spec["references"])) if commands else set()
    new = [reference for reference in wanted if _wanted_content(reference) not in present]
    if not commands or not new:
        return ""
    flags = " ".join(dict.fromkeys(_flag_for(reference, spec) for reference in new))
    return (
        f"service {name} has a {' and '.join(commands)} command, which would read the new files; "
        f"check it with `strongroom service inspect {name}`, and if you trust it, run `strongroom "
        f"service update {name} {flags}` first"
    )


def _content_of(reference: Reference) -> tuple[object, ...]:
    return (
        reference.get("config", False),
        reference["source"],
        str(reference["version"]),
        reference.get("previous", False),
    )


def _wanted_content(reference: ReferenceDraft) -> tuple[object, ...]:
    return reference.config, reference.source, str(reference.version), reference.previous


def _flag_for(reference: ReferenceDraft, spec: ServiceSpec) -> str:
    fields = [f"target={reference.target}"] if reference.target else []
    fields += [f"version={reference.version}"] if reference.version != "primary" else []
    if reference.previous:
        fields.append("previous")
    elif not reference.config and any(
        file["target"] == target_of(reference) and file.get("previous")
        for file in spec["references"]
    ):
        fields.append("previous=false")
    text = ",".join((f"source={reference.source}", *fields)) if fields else reference.source
    return f"--{'config' if reference.config else 'secret'}-add {text}"
