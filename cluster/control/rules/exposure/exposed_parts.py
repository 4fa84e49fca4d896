"""Gives advice on an exposed secret that is only a fragment of an imported value. Pure.

An imported value, such as a URL, may be stored as a template plus several secrets, called *parts*.
A random value in place of a part would break the URL, so `check_generator` refuses that. Besides,
most parts are harmless, such as a host name.

Only the operator knows whether a part is harmless, and the warning cannot be dismissed. So the
advice covers both cases:

- If the part contains a credential, store the part again with a new credential.
- If it is harmless, copy its text into the template and remove the secret.

Source: docs/design/import.md#exposed-parts.
"""

import re
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.findings import fix
from strongroom.cluster.control.rules.secrets.generators import is_format
from strongroom.cluster.control.rules.secrets.versions import specs_of
from strongroom.cluster.protocol.api.status import Fix
from strongroom.cluster.protocol.entry_parts import is_part_of
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import qualify_target
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import SecretReference, ServiceRecord
from strongroom.cluster.store.view import View

_MANUAL: Final = "docs/design/import.md#exposed-parts"
PART_ADVICE: Final = (
    "it is a part of an imported entry, such as a URL: check it for credentials, and never "
    f"generate it; to end the warning, see {_MANUAL}"
)
_PART_NAME: Final = re.compile(r".+-[0-9a-f]{8}-[0-9]+")
"""Matches `STEM-DIGEST-NUMBER`, the name that an import gives to the secret of a part."""
_MAX_SERVICES: Final = 3
"""The maximum number of `service update` commands to suggest for an exposed secret."""


@dataclass(frozen=True, slots=True)
class ImportedEntry:
    """An imported setting of a service, such as a database URL, that is stored in pieces.

    The secrets in `parts` hold fragments of the setting, and `template` joins them together again.
    """

    service: ServiceRecord
    template: SecretReference
    parts: tuple[SecretReference, ...]
    is_current: bool
    """True if the service uses the template now; False if only its previous settings do."""


def find_entries(view: View, secret: SecretRecord) -> list[ImportedEntry]:
    """Return the imported values, such as URLs, that `secret` is a part of.

    The result is sorted by service name.
    """
    services = (
        stored.record for stored in view.services.intact(view.service_ids_with_secret(secret.id))
    )
    found = (_find_entry(service, secret) for service in services)
    return sorted(filter(None, found), key=lambda entry: entry.service.name)


def check_generator(view: View, secret: SecretRecord, generator: str) -> None:
    """Raise Conflict if `secret` is a part, and `generator` would replace its text with noise.

    A format is allowed, because it has the text too. The secret's own name must be that of a part:
    whoever may attach a secret chooses its file name, and must not be able to stop its rotation.
    """
    if (
        not is_format(generator)
        and _PART_NAME.fullmatch(secret.name)
        and find_entries(view, secret)
    ):
        raise Conflict(
            f"secret {secret.name!r} is a part of an imported entry, such as a URL, which a "
            "generated value would break; if the part has a credential, store its whole new text "
            f"with `strongroom secret rotate {secret.name} FILE`; if it has none, see {_MANUAL}"
        )


def list_part_fixes(
    principal: Principal, secret: SecretRecord, entries: list[ImportedEntry]
) -> list[Fix]:
    """Suggest commands for an exposed `secret` that is a part of an imported value.

    `entries` lists the imported values that contain the part. The first command stores a new
    credential. The other commands are for a harmless part, and end by removing the secret. Only
    services that `principal` may change are mentioned.
    """
    own = [
        imported
        for imported in entries
        if in_reach(principal, imported.service.spec.labels, Level.CONTROL)
    ]
    # `status` prints secrets together whose first fix reads the same, so this one names the entry.
    entry = f"{own[0].template.target} of service {own[0].service.name}" if own else "an entry"
    store = fix(
        f"This is imported text from {entry}, so never generate it. Check it for credentials. If "
        "it has one, replace that where it is checked, then store the part's whole new text",
        *("secret", "rotate", secret.name, "FILE"),
    )
    if not own:
        return [store]
    current = [imported for imported in own if imported.is_current][:_MAX_SERVICES]
    removal = fix(
        "Then remove the parts" if current else "If it has none, remove the unused parts",
        *("secret", "rm", *(part.source for part in own[0].parts), "--drop-rollback"),
    )
    return [store, *(_list_replacement_fixes(current) if current else ()), removal]


def _find_entry(service: ServiceRecord, secret: SecretRecord) -> ImportedEntry | None:
    for spec in specs_of(service):
        for template in (reference for reference in spec.references if reference.config):
            parts = tuple(
                reference
                for reference in spec.references
                if is_part_of(template.target, reference.target)
            )
            if any(part.secret_id == secret.id for part in parts):
                return ImportedEntry(service, template, parts, spec is service.spec)
    return None


def _list_replacement_fixes(entries: list[ImportedEntry]) -> list[Fix]:
    """Suggest commands that replace the placeholders in an imported template with plain text.

    This is for a template whose secrets contain no credential. The operator copies the template and
    fills in the text by hand. Then each service in `entries` is switched to the copy.
    """
    old = entries[0].template.source
    new = f"{old[:58]}-plain"  # a name has at most 64 characters
    labels = (f"--label={key}={value}" for key, value in entries[0].service.spec.labels.items())
    return [
        fix(
            f"If no part has one, show the template. If only some have, see {_MANUAL}",
            *("config", "inspect", old, "--content"),
        ),
        fix(
            "Copy it to FILE with the text of the parts written out and no final newline, and "
            "store it. Operators can read a config",
            *("config", "create", new, "FILE", "--template", *labels),
        ),
        *(_replace_template(entry, new) for entry in entries),
    ]


def _replace_template(entry: ImportedEntry, config: str) -> Fix:
    old = entry.template
    files = [(file.source, file.target) for file in entry.service.spec.references]
    parts = [qualify_target(part.target, files) for part in entry.parts]
    return fix(
        "Give it to the service in place of the parts",
        *(
            "service",
            "update",
            entry.service.name,
            "--config-rm",
            qualify_target(old.target, files),
        ),
        *("--config-add", f"source={config},target={old.target}"),
        *(word for part in parts for word in ("--secret-rm", part)),
    )
