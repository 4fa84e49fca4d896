"""Decides which entries of `secret import --service` are stored as templates.

Stored as one secret, `URL=redis://app:${PASSWORD}@db` would keep the old password after a rotation.
So a new entry that uses another becomes a template, and remains one. An entry that has a secret
already is converted only with `--templates`. Replacing an existing file with a template also needs
`--rotate`, unless the file's content stays the same.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, field

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.imports.entries import Entry
from strongroom.cluster.features.imports.replacements import Replacements
from strongroom.cluster.features.imports.service_files import ServiceFiles
from strongroom.cluster.features.imports.steps import Plan, Step
from strongroom.cluster.features.imports.templates import Template, is_template_of, split_entry
from strongroom.cluster.protocol.api.configs import inspect_config
from strongroom.cluster.protocol.api.secrets import Secret, inspect_secret
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.entry_parts import is_part_of


@dataclass(slots=True)
class TemplatePlan:
    """The entries of an import, divided into secrets, templates and unchanged files."""

    secrets: dict[str, Entry] = field(default_factory=dict)
    """The entries to store as secrets, keyed by secret name.

    When a value like `redis://app:${PASSWORD}@db` becomes a template, the pieces of text around the
    variable are stored as secrets too. They are included here.
    """
    templates: list[Template] = field(default_factory=list)
    left: list[Step] = field(default_factory=list)
    """The entries whose template must not replace an existing file.

    Each step has the name of the secret or config that provides that file.
    """


@dataclass(frozen=True, slots=True)
class TemplatePlanner:
    """Decides which of the entries imported for a service become templates."""

    connection: Connection
    service: ServiceFiles
    stored: Container[str]
    """The names of the existing secrets, in lower case."""
    replacements: Replacements

    def plan(self, named: Mapping[str, Entry], *, adds_templates: bool) -> TemplatePlan:
        """Decide for each imported entry whether to store it as a secret or as a template.

        `named` has the entries by secret name. They must be in the file's order, because an entry
        can refer to earlier variables.

        `adds_templates` (`--templates`) also converts the entries that are stored as one secret.
        """
        plan, secret_keys = TemplatePlan(), self.service.get_secret_targets()
        for name, entry in named.items():
            file = self.service.get_file(entry.target)
            is_template = file is not None and file.config and is_template_of(name, file.source)
            is_plain = file is None or (not file.config and file.source.lower() == name.lower())
            is_new = file is None and name.lower() not in self.stored
            may_convert = is_new or (adds_templates and is_plain)
            has_variables = any(expansion.key in secret_keys for expansion in entry.expansions)
            if not entry.value:
                plan.secrets[name] = entry
            elif not (is_template or (may_convert and has_variables)):
                plan.secrets[name] = entry
                secret_keys.add(entry.target)
            else:
                template = split_entry(name, entry, secret_keys)
                if self._add(plan, template, file):
                    secret_keys.discard(entry.target)  # no template can insert another
        return plan

    def _add(self, plan: TemplatePlan, template: Template, file: ReferenceDraft | None) -> bool:
        """Add `template` to `plan` if that is allowed, and return whether it was added.

        `file` is the service's existing file of the same name, if any.
        """
        replaced: list[Secret] = []
        if file is not None and file.source != template.name:
            files = self.service.get_parts(file.target) if file.config else [file]
            replaced = [self.connection.send(inspect_secret(old.source)) for old in files]
            outcome = self._plan_replacement(template, file, files, replaced)
            if outcome is not Plan.TEMPLATE:
                plan.left.append(Step(file.source, template.entry, outcome))
                return False
        # The parts have the text of the secrets that they replace, so they get their protection.
        labels = {key: value for secret in replaced for key, value in secret["labels"].items()}
        confined_to = {rule for secret in replaced for rule in secret.get("confined_to", ())}
        for name, part in template.parts.items():
            plan.secrets[name] = part._replace(
                labels=labels or None, confined_to=tuple(sorted({*confined_to, *part.confined_to}))
            )
        plan.templates.append(template)
        return True

    def _plan_replacement(
        self,
        template: Template,
        file: ReferenceDraft,
        sources: list[ReferenceDraft],
        secrets: list[Secret],
    ) -> Plan:
        """Decide whether `template` replaces `file`, whose text is in `sources` and `secrets`."""
        entry = template.entry
        if reason := _explain_restricted(sources, secrets):
            return self.replacements.refuse(entry, reason)
        if not file.config:
            return self.replacements.plan_conversion(entry, secrets[0])
        inserts = self.connection.send(inspect_config(file.source)).get("inserts", ())
        variables = {target for target in inserts if not is_part_of(file.target, target)}
        lost = (variables - template.variables) & self.service.get_secret_targets()
        files = map(self.service.get_file, sorted(lost))
        unused = [self.connection.send(inspect_secret(old.source)) for old in files if old]
        return self.replacements.plan_other_template(entry, file.source, secrets, unused)


def _explain_restricted(files: list[ReferenceDraft], secrets: list[Secret]) -> str:
    for file, secret in zip(files, secrets, strict=True):
        if file.version != "primary" or file.previous or "signed_by" in secret:
            return (
                f"{file.source} has a signing policy, a pinned version or `previous`, which a "
                "template would lose; remove that first"
            )
    return ""
