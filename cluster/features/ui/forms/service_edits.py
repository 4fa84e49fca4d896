"""The forms that edit a service's placement and labels, and the mode of one of its files.

A form sends back what each field first showed, and only the differences are applied, to the
settings that the service has by then. So an edit never touches the other settings, and never has to
show them: a command's arguments may hold a password.
"""

from typing import Final

from strongroom.cluster.cli.services.service_settings import list_settings
from strongroom.cluster.cli.shared import changes
from strongroom.cluster.client.service_changes import changed_spec, references_of, update_request
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.forms import form, services
from strongroom.cluster.features.ui.forms.offers import Offers
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.service_specs import Reference, ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.labels import changed_labels


def _update(submission: form.Submission, service: api.Service, draft: ServiceDraft) -> form.Outcome:
    name = service["name"]
    draft = ServiceDraft(name=name).over(draft)
    response = submission.change(update_request(service, draft))
    if response.get("unchanged"):
        return form.Outcome(f"Service {name} is unchanged", service=name)
    before, after = list_settings(service["spec"]), list_settings(changed_spec(service, draft))
    return form.Outcome(
        f"Service {name} updated",
        service=name,
        notes=changes.describe(changes.compare(before, after)),
        rollout=response["rollout"],
        reached="applied on",
    )


def _list_fields(service: api.Service) -> dict[str, str]:
    spec = service["spec"]
    return {
        "mode": "global" if spec["global"] else "replicated",
        "replicas": "1" if spec["global"] else str(spec["replicas"]),
        "constraints": "\n".join(spec["constraints"]),
        "labels": form.format_labels(spec["labels"]),
    }


def _service_view(client: PageClient, offers: Offers, entries: form.Entries) -> dict[str, object]:
    service = services.fetch_controlled(client, offers, entries)
    present = _list_fields(service)
    return {
        "service": service,
        "present": present,
        "seen": form.fingerprint(service["id"], present),
    }


def _has_new_count(entries: form.Entries) -> bool:
    has_new_replicas = entries.added("replicas") or entries.removed("replicas")
    return bool(entries.added("mode") or (has_new_replicas and not services.is_global(entries)))


def _service_words(entries: form.Entries) -> list[str]:
    return [
        *("service", "update", entries.text("service")),
        *(services.count_words(entries) if _has_new_count(entries) else ()),
        *form.repeat_flag("--constraint-rm", entries.removed("constraints")),
        *form.repeat_flag("--constraint-add", entries.added("constraints")),
        *entries.label_edit_words(),
    ]


def _edit_service(submission: form.Submission) -> form.Outcome:
    entries, service = submission.entries, services.fetch_service(submission)
    spec, seen = service["spec"], form.fingerprint(service["id"], _list_fields(service))
    submission.require_unchanged(f"service {service['name']}", seen)
    staying = [text for text in spec["constraints"] if text not in entries.removed("constraints")]
    distinct = {"".join(text.split()): text for text in (*staying, *entries.added("constraints"))}
    labels = changed_labels(spec["labels"], entries.added_labels(), entries.removed_label_keys())
    draft = ServiceDraft(constraints=[*distinct.values()], labels=labels)
    if _has_new_count(entries):
        if not services.is_global(entries):
            entries.required("replicas", "enter a whole number")
        draft = services.with_count(draft, entries)
    with services.beside_settings():
        return _update(submission, service, draft)


def _find_file(service: api.Service, entries: form.Entries) -> Reference:
    for file in service["spec"]["references"]:
        if file["target"] == entries.text("target"):
            return file
    raise errors.NotFound(
        f"the service has no such file; see `strongroom service inspect {service['name']}`"
    )


def _list_file_fields(file: Reference) -> dict[str, str]:
    return {
        "kind": "config" if file["config"] else "secret",
        "origin": file["source"],
        "version": str(file["version"]),
        "file_mode": file["mode"],
    }


def _file_view(client: PageClient, offers: Offers, entries: form.Entries) -> dict[str, object]:
    service = services.fetch_controlled(client, offers, entries)
    present = _list_file_fields(_find_file(service, entries))
    return {
        "service": service,
        "present": present,
        "seen": form.fingerprint(service["id"], present),
    }


def _file_words(entries: form.Entries) -> list[str]:
    options = [
        f"source={entries.text('was_origin')}",
        f"target={entries.text('target')}",
        f"mode={entries.text('file_mode') or 'MODE'}",
    ]
    if (version := entries.text("was_version")) != "primary":  # the command would drop the pin
        options.append(f"version={version}")
    flag = "--config-add" if entries.text("was_kind") == "config" else "--secret-add"
    return ["service", "update", entries.text("service"), flag, ",".join(options)]


def _edit_file(submission: form.Submission) -> form.Outcome:
    entries, service = submission.entries, services.fetch_service(submission)
    edited = _find_file(service, entries)
    seen = form.fingerprint(service["id"], _list_file_fields(edited))
    submission.require_unchanged(f"the file {edited['target']}", seen)
    mode = entries.required("file_mode", "enter a mode, such as 0440")
    references = [
        ReferenceDraft(source=file.source, mode=mode).over(file)
        if file.target == edited["target"]
        else file
        for file in references_of(service["spec"])
    ]
    with form.beside("file_mode", reason=errors.Reason.INVALID_MODE):
        return _update(submission, service, ServiceDraft(references=references))


FORMS: Final = (
    form.Form("edit-service", "/services", _service_view, _service_words, _edit_service),
    form.Form("edit-file", "/services", _file_view, _file_words, _edit_file),
)
