"""Plans what `secret import` does with each entry, and refuses before any value is stored.

- If the secret does not exist, it is created.
- If it exists, `replacements` decides whether it is rotated, left as it is, or stops the import.
- If it may be somebody else's, the import is refused.

The plan covers only the secrets that the operator can see. A conflict with a hidden secret is
detected later, when that name is written.
"""

import shlex
from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path

from strongroom.cluster.client import output
from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.imports.copies import describe_copy, find_copies
from strongroom.cluster.features.imports.entries import STORE_WHOLE_FILE, Entry
from strongroom.cluster.features.imports.entry_checks import (
    prefix_of,
    refuse_if_any,
    warn_of_first,
    warn_of_values,
)
from strongroom.cluster.features.imports.imported_values import ImportedValues
from strongroom.cluster.features.imports.names import convert_key
from strongroom.cluster.features.imports.ownership import explain_lacking_labels
from strongroom.cluster.features.imports.placeholders import explain_placeholder
from strongroom.cluster.features.imports.replacements import Replacements
from strongroom.cluster.features.imports.service_files import ServiceFiles
from strongroom.cluster.features.imports.steps import WRITES, Plan, Step
from strongroom.cluster.features.imports.template_plan import TemplatePlan, TemplatePlanner
from strongroom.cluster.protocol import read_once, value_lines
from strongroom.cluster.protocol.api import secrets as api
from strongroom.cluster.protocol.errors import InvalidRequest


def plan_import(
    args: Namespace,
    connection: Connection,
    values: ImportedValues,
    service: ServiceFiles | None,
    named: Mapping[str, Entry],
) -> list[Step]:
    """Plan the action for each imported entry, and print any warnings. No value is stored yet.

    - `named` maps each secret name to its entry.
    - `values` compares the imported values with the stored values.
    - `service` is None unless `--service` was given.

    Raises InvalidRequest if the import must be refused.
    """
    existing = {
        secret["name"].lower(): secret
        for page in connection.pages(api.list_secrets())
        for secret in page["secrets"]
    }
    named, doubts = _read_lines(args, named, existing)
    replacements = Replacements(args, values)
    template_plan = TemplatePlan(dict(named))
    if service is not None:
        planner = TemplatePlanner(connection, service, existing, replacements)
        template_plan = planner.plan(named, adds_templates=args.templates)
    warn_of_values(list(named.values()))
    # Not for an export: it may have very many values, and they were separate secrets before.
    entries = [
        entry for entry in template_plan.secrets.values() if entry.value and not entry.is_exported
    ]
    copies = list(find_copies(entries, service.get_secret_targets() if service else ()))
    warn_of_first(describe_copy(*copy, has_service=service is not None) for copy in copies)
    steps = _plan_secrets(args, replacements, template_plan.secrets, existing)
    steps += [Step(new.name, new.entry, Plan.TEMPLATE) for new in template_plan.templates]
    steps += template_plan.left
    # A doubt about a value that is stored already, or is skipped, must not stop the import.
    changed = (step.entry for step in steps if step.plan in {*WRITES, Plan.REFUSE})
    for entry in changed:
        doubt = doubts.get(entry.key) or _explain_blank(entry) or explain_placeholder(entry)
        if reason := _explain_other_format(args, entry) or ("" if args.raw else doubt):
            replacements.refuse(entry, reason)
    replacements.refuse_outdated_copies(copies, steps)
    try:
        # The parts of a template come from one entry.
        refuse_if_any(list(dict.fromkeys(replacements.problems)))
    except InvalidRequest:
        replacements.advise(steps)
        raise
    if service is not None:
        _plan_service(args, service, steps, template_plan)
    return steps


def _read_lines(
    args: Namespace, named: Mapping[str, Entry], existing: Mapping[str, api.Secret]
) -> tuple[dict[str, Entry], dict[str, str]]:
    """Read each one-line file of a directory as `secret create` does, unless `--raw` is given.

    Returns the entries by secret name, and by KEY the reason why a file's meaning is unclear. Such
    a file keeps its bytes, which may still equal the stored value.
    """
    entries, doubts = dict(named), {}
    for name, entry in named.items():
        if args.raw or not (entry.is_file and entry.value):
            continue
        secret = existing.get(name.lower())
        is_key = read_once.is_key(secret["labels"] if secret else dict(args.label))
        try:
            value_lines.check_meaning(entry.value, "the file", is_key=is_key)
        except InvalidRequest as error:
            doubts[entry.key] = error.message
        else:
            if value_lines.dropped_from(entry.value):
                line = value_lines.line_of(entry.value)
                entries[name] = entry._replace(value=line, as_read=entry.value)
    return entries, doubts


def _explain_other_format(args: Namespace, entry: Entry) -> str:
    """Return an error message if `entry` may be misread because its format was guessed, or ""."""
    if not entry.may_be_other_format or args.form or "env" in Path(args.file).name.lower():
        return ""
    return (
        f"{entry.key} looks like Java properties, TOML or YAML, whose escapes and comments differ "
        "from those of a .env file; add --from env for a .env file or --from yaml for YAML, or "
        f"write the plain value in single quotes, or {STORE_WHOLE_FILE}"
    )


def _explain_blank(entry: Entry) -> str:
    """Return an error message if `entry` is a setting with only white space, or else ""."""
    if not entry.is_setting or entry.is_literal or not value_lines.is_blank(entry.value):
        return ""
    return (
        f"{entry.key} is blank, as when a variable is not set; check what should provide it, or "
        "add --raw to store white space"
    )


def _plan_secrets(
    args: Namespace,
    replacements: Replacements,
    named: Mapping[str, Entry],
    existing: Mapping[str, api.Secret],
) -> list[Step]:
    """Decide for each entry whether its secret is created, rotated or left as it is.

    `named` has the entries by secret name, and `existing` the secrets by lower-case name.
    """
    plans, present = {}, []
    for name, entry in named.items():
        if entry.value and (secret := existing.get(name.lower())):
            if obstacle := (
                _explain_foreign(secret, entry, dict(args.label))
                or _explain_other_service(secret, args)
                or _explain_unconfined(secret, entry)
            ):
                plans[secret["name"]] = replacements.refuse(entry, obstacle)
            else:
                present.append((entry, secret))
    plans |= replacements.plan_secrets(present)
    steps = []
    for name, entry in named.items():
        if entry.value and (secret := existing.get(name.lower())):
            steps.append(Step(secret["name"], entry, plans[secret["name"]], secret))
        elif entry.is_file and name.lower() in existing:
            # Left out, it would let a job that has failed to provide a new value report success.
            reason = f"the file is empty, and cannot replace {name}; fill it, or remove it"
            steps.append(Step(name, entry, replacements.refuse(entry, reason)))
        else:
            steps.append(Step(name, entry, Plan.CREATE if entry.value else Plan.SKIP))
    return steps


def _explain_foreign(secret: api.Secret, entry: Entry, given: Mapping[str, str]) -> str:
    """Return an error message if the existing `secret` might not be the user's, or else "".

    Labels show which team owns a secret. So `secret` should have the labels that the import would
    set. These come from `entry` and from `given`, the `--label` flags.
    """
    name, present = secret["name"], secret.get("labels", {})
    wanted = {**(entry.labels or {}), **given}
    reason = explain_lacking_labels(present, wanted)
    step = f"label it with `strongroom secret label {name}`"
    # An export has all labels of a secret, so there the lack of labels says something too.
    if entry.is_exported and present and not wanted:
        reason = f"has the labels {output.cell(present)}, and the export has none"
        step = "name one of them with --label"
    return reason and (
        f"{name} exists already and {reason}, so it may be another team's; import it under another "
        f"name with --prefix, or if it is yours, {step}"
    )


def _explain_other_service(secret: api.Secret, args: Namespace) -> str:
    """Return an error message if the existing `secret` belongs to another service, or else "".

    Default names can collide. For example, API_KEY of the service `shop` and KEY of the service
    `shop-api` both become `shop-api-key`.
    """
    users = secret.get("used_by", ())
    if not args.service or args.prefix or not users or args.service in users:
        return ""
    if args.prefix is not None:
        return (
            f"{secret['name']} exists already, for service {users[0]}, and --prefix is empty; is a "
            f"variable not set? To share the secret, first attach it to service {args.service}"
        )
    return (
        f"{secret['name']} exists already, for service {users[0]}; choose another --prefix, or "
        f"share the secret with --prefix {args.service}-"
    )


def _explain_unconfined(secret: api.Secret, entry: Entry) -> str:
    """Return an error message if `secret` could deliver the value to forbidden nodes, or "".

    An `entry` from `backup export` may be confined to certain nodes. The existing `secret` that
    will store it must have at least the same constraints.
    """
    name, lacking = secret["name"], set(entry.confined_to) - set(secret.get("confined_to", ()))
    flags = " ".join(f"--confine {shlex.quote(constraint)}" for constraint in sorted(lacking))
    return flags and (
        f"{name} exists already, and is not confined as in the export; run `strongroom secret "
        f"update {name} {flags}` first, or import it under another name with --prefix"
    )


def _plan_service(
    args: Namespace, service: ServiceFiles, steps: Sequence[Step], template_plan: TemplatePlan
) -> None:
    """Plan which secrets and templates to attach to the service given with `--service`.

    Raises InvalidRequest if they cannot be attached.
    """
    entries = {step.name: step.entry for step in steps if step.plan is not Plan.SKIP}
    others = {step.name for step in template_plan.left}
    others |= {template.name for template in template_plan.templates}
    service.plan(
        {name: entries[name] for name in entries if name not in others}, template_plan.templates
    )
    refuse_if_any(list(service.find_problems()))
    parts = {name for template in template_plan.templates for name in template.parts}
    if any(set(entries[name].target) & set("-.") for name in entries.keys() - parts):
        output.warn(
            "names with '-' or '.' change if they are used as variables: db.url becomes DB_URL"
        )
    # With KEYs, only a part of the file is imported, so an entry that is absent may still exist.
    empty = {step.name.lower() for step in steps if step.plan is Plan.SKIP}
    prefix = prefix_of(args)
    flags = [
        f"--secret-rm {shlex.quote(service.qualify(target))}"
        for target, source in service.find_other_files(prefix, entries).items()
        if source.lower() in empty or not args.keys
    ]
    if not args.keys:
        templates = service.find_other_templates(
            lambda key: prefix + convert_key(key, keep=args.keep_names),
            {entry.target for entry in entries.values()},
        )
        flags += [f"--config-rm {shlex.quote(service.qualify(target))}" for target in templates]
    if flags:
        output.warn(
            f"service {args.service} keeps the old values of entries that are empty or missing in "
            f"this file; to detach them, run `strongroom service update {args.service} "
            f"{' '.join(flags)}`"
        )
