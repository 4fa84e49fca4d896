"""Builds a service's spec from flags, and applies flags to an existing spec; sends no requests.

A request body contains only the settings that were given as flags. The manager fills in the
defaults, and validates the spec and its references to secrets and configs.
"""

from argparse import ArgumentTypeError, BooleanOptionalAction, Namespace
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from strongroom.cluster.cli.delivery import update_flags
from strongroom.cluster.cli.shared import arguments
from strongroom.cluster.client.output import warn
from strongroom.cluster.client.service_changes import (
    find_removed,
    inherit_settings,
    references_of,
    target_of,
)
from strongroom.cluster.protocol.api import service_specs
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import strip_directory
from strongroom.cluster.protocol.labels import without_labels


def add_spec_flags(parser: arguments.Parser) -> None:
    """Add the flags of `service create` and `service update`."""
    add_reference_flags(parser)
    parser.add_argument(
        "--constraint",
        action="append",
        metavar="EXPR",
        help="place tasks only on nodes that match, such as node.labels.KEY==VALUE or "
        "node.name!=NAME; repeatable, all must match",
    )
    parser.add_argument(
        "--placement-pref",
        action="append",
        metavar="spread=node.labels.KEY",
        help="spread new tasks evenly over the values of a node label; if repeated, each further "
        "label spreads tasks within the groups of the previous one",
    )
    how_many = parser.add_mutually_exclusive_group()
    how_many.add_argument(
        "--replicas",
        type=arguments.count,
        metavar="N",
        help="number of tasks, each on its own node (default for a new service: 1)",
    )
    how_many.add_argument(
        "--global",
        dest="is_global",
        action="store_true",
        help="one task on every node that matches the constraints",
    )
    parser.add_argument(
        "--uid",
        type=arguments.user_id,
        metavar="N",
        help="the service's uid on the nodes (default for a new service: an unused uid)",
    )
    parser.add_argument(
        "--gid",
        type=arguments.user_id,
        metavar="N",
        help="the service's gid (default for a new service: the same as its uid)",
    )
    parser.add_argument(
        "--account",
        type=arguments.not_empty,
        metavar="NAME",
        help="run as an existing account on the nodes, such as postgres, instead of a uid of its "
        "own; admins only",
    )
    arguments.add_labels(parser, help_text="a label of the service; repeatable")
    parser.add_argument(
        "--certificate",
        action=BooleanOptionalAction,
        help="give the service its own certificate: the files tls.crt, tls.key and ca.crt, "
        "which the agent renews (default for a new service: no)",
    )
    parser.add_argument(
        "--logs",
        action=BooleanOptionalAction,
        help="keep the last output lines of `strongroom-agent exec` in the node's memory, for "
        "`service logs` (default for a new service: no)",
    )
    on_change = parser.add_mutually_exclusive_group()
    on_change.add_argument(
        "--on-change-signal",
        type=arguments.not_empty,
        metavar="NAME",
        help="signal to send to the service when its files change: HUP, USR1, ...",
    )
    on_change.add_argument(
        "--on-change-command",
        type=update_flags.command_word,
        action="append",
        metavar="WORD",
        help="program to run when the service's files change, with the service's uid; repeat the "
        'flag for each argument, or give one JSON list: \'["/usr/sbin/nginx", "-s", '
        '"reload"]\'',
    )
    parser.add_argument(
        "--on-change-timeout",
        type=arguments.duration,
        metavar="TIME",
        help="timeout for the on-change signal or command (default for the first one: 10s)",
    )
    update_flags.add_policy_flags(parser)


def add_change_flags(parser: arguments.Parser) -> None:
    """Add the `service update` flags that add or remove one entry, such as `--label-add`."""
    add_reference_changes(parser)
    for noun, metavar in (("constraint", "EXPR"), ("placement-pref", "spread=node.labels.KEY")):
        for ending, verb in (("add", "add"), ("rm", "remove")):
            parser.add_repeatable(
                f"--{noun}-{ending}",
                metavar=metavar,
                help=f"{verb} a {noun.replace('-pref', ' preference')}",
            )
    arguments.add_labels(parser, "--label-add")
    parser.add_repeatable("--label-rm", metavar="KEY", help="remove a label")
    parser.add_switch("--on-change-rm", help="remove the on-change signal or command")
    parser.add_switch(
        "--account-rm", help="stop using --account and return to the service's own uid"
    )
    update_flags.add_health_flags(parser, change=True)


_REMOVED: Final[Mapping[str, Sequence[str]]] = {
    "on-change-rm": ("on-change-signal", "on-change-command", "on-change-timeout"),
    "account-rm": ("account",),
    "health-rm": ("health-interval", "health-timeout", "health-retries", "health-replace"),
}
"""Maps each flag that removes a setting to the flags that conflict with it.

For example, `--account-rm` cannot be combined with `--account`. Conflicts that argparse already
detects are not listed.
"""


def contradiction(args: Namespace) -> str:
    """Return an error message if the flags both set and remove a setting, and "" otherwise."""
    given = {name.replace("_", "-") for name, value in vars(args).items() if value is not None}
    for removing, setting in _REMOVED.items():
        if getattr(args, removing.replace("-", "_")):
            for flag in setting:
                if flag in given:
                    return f"--{flag} does not go with --{removing}; give one of them"
    return ""


def new_service(args: Namespace) -> service_specs.ServiceDraft:
    """Return the request body for a new service."""
    return _given(args, None)


def spec_changes(args: Namespace, spec: service_specs.ServiceSpec) -> service_specs.ServiceDraft:
    """Return the changes that the flags of `service update` make to `spec`.

    Flags that replace a whole list are applied before flags that add or remove entries.
    """
    given, name = _given(args, spec), args.name
    replaces_references = args.secret is not None or args.config is not None
    references = changed_references(
        given.references if replaces_references else references_of(spec), args
    )
    constraints = _without(
        args.constraint or spec["constraints"], args.constraint_rm, name, "constraint"
    )
    distinct = {"".join(text.split()): text for text in (*constraints, *args.constraint_add)}
    changes = service_specs.ServiceDraft(
        references=references, constraints=[*distinct.values()]
    ).over(given)
    if args.placement_pref_add or args.placement_pref_rm:
        present = args.placement_pref or spec["placement_prefs"]
        staying = _without(present, args.placement_pref_rm, name, "placement preference")
        preferences = [*dict.fromkeys((*staying, *args.placement_pref_add))]
        changes = service_specs.ServiceDraft(placement_prefs=preferences).over(changes)
    labels, absent = without_labels(given.labels or spec["labels"], args.label_rm)
    changes = service_specs.ServiceDraft(labels={**labels, **dict(args.label_add)}).over(changes)
    arguments.warn_of_absent(f"service {name}", absent, labels)
    if args.on_change_rm:
        changes = service_specs.ServiceDraft(on_change=None).over(changes)
    if args.health_rm:
        changes = service_specs.ServiceDraft(health=None).over(changes)
    if args.account_rm:
        changes = service_specs.ServiceDraft(account="").over(changes)
    return changes


def _without(present: Sequence[str], removed: Sequence[str], service: str, noun: str) -> list[str]:
    """Return the entries of `present` that are not in `removed`, ignoring spaces in `removed`.

    Removing an unknown entry prints the warning "service {service} has no {noun} ...".
    """
    wanted = {"".join(text.split()): text for text in removed}
    for bare, text in wanted.items():
        if bare not in present:
            warn(arguments.describe_absent(f"service {service}", noun, text, present))
    return [text for text in present if text not in wanted]


def changes_spec(args: Namespace) -> bool:
    """Return whether any flag given to `service update` changes the service's spec."""
    entries = (
        *(args.secret_add, args.config_add, args.constraint_add, args.placement_pref_add),
        *(args.secret_rm, args.config_rm, args.constraint_rm, args.placement_pref_rm),
        *(args.label_add, args.label_rm),
    )
    if args.on_change_rm or args.health_rm or args.account_rm or any(entries):
        return True
    try:
        return _given(args, None).to_json() != service_specs.ServiceDraft(name=args.name).to_json()
    except InvalidRequest:
        return True


def refuse_changes(args: Namespace) -> None:
    """Raise InvalidRequest if `--rollback` is combined with a flag that changes the service."""
    if changes_spec(args) or args.signed_by or args.signed_by_rm:
        raise InvalidRequest(
            "--rollback takes no other changes; run `strongroom service update` again for them"
        )


def _given(
    args: Namespace, present: service_specs.ServiceSpec | None
) -> service_specs.ServiceDraft:
    """Build a request body from the service settings that were given on the command line.

    A flag may change only part of a setting, such as a health check's interval. The rest then comes
    from `present`, the current spec. For a new service, `present` is None.
    """
    given = service_specs.ServiceDraft(
        name=args.name,
        constraints=args.constraint,
        placement_prefs=args.placement_pref,
        replicas=args.replicas,
        uid=args.uid,
        gid=args.gid,
        account=args.account,
        certificate=args.certificate,
        logs=args.logs,
        on_change=_on_change(args, present.get("on_change") if present else None),
        health=update_flags.given_health(args, present.get("health") if present else None),
    ).without_nulls()
    if args.secret is not None or args.config is not None:
        given = service_specs.ServiceDraft(references=_given_references(args, present)).over(given)
    if args.label:
        given = service_specs.ServiceDraft(labels=dict(args.label)).over(given)
    if (
        update := update_flags.given_update(args, present.get("update") if present else None)
    ) is not None:
        given = service_specs.ServiceDraft(update=update).over(given)
    if args.is_global or args.replicas is not None:
        given = service_specs.ServiceDraft(global_=args.is_global).over(given)
    return given


def _on_change(
    args: Namespace, present: service_specs.OnChange | None
) -> service_specs.OnChangeDraft | None:
    timeout_s = args.on_change_timeout
    if timeout_s is None and present is not None:
        timeout_s = present["timeout_s"]
    timeout = service_specs.OnChangeDraft(timeout_s=timeout_s).without_nulls()
    if args.on_change_signal:
        return timeout.over(service_specs.OnChangeDraft(signal=args.on_change_signal))
    if args.on_change_command:
        return timeout.over(
            service_specs.OnChangeDraft(command=update_flags.command_of(args.on_change_command))
        )
    if args.on_change_timeout is None:
        return None
    if present is None:
        raise InvalidRequest("--on-change-timeout needs --on-change-signal or --on-change-command")
    return timeout.over(present)


# References to secrets and configs. The flags of one kind do not affect references of the other.

_REFERENCE_FIELDS: Final = (
    "source", "target", "uid", "gid", "mode", "version", "on-lease-loss", "lease", "previous",
)  # fmt: skip
_ALSO_CALLED: Final = {"src": "source", "dst": "target", "destination": "target"}
"""Docker's aliases for the fields of a reference."""


def _parse_previous(text: str) -> bool:
    if text not in {"true", "false"}:
        raise ArgumentTypeError("takes previous, or previous=false")
    return text == "true"


_READ: Final[Mapping[str, Callable[[str], object]]] = {
    "target": strip_directory,
    "uid": arguments.user_id,
    "gid": arguments.user_id,
    "lease": arguments.duration,
    "previous": _parse_previous,
}


def reference(text: str) -> service_specs.ReferenceDraft:
    """Parse a `--secret` value: `NAME` or `source=NAME,target=FILE,uid=,gid=,mode=,version=`.

    The option `previous` also mounts the secret's previous version. Each setting takes the value
    `default`. The result has only the named fields, so that an update can keep the others.
    """
    if "=" not in text and "," not in text:
        return service_specs.ReferenceDraft(source=text)
    fields: dict[str, Any] = {}
    for part in text.split(","):
        key, _, value = ("previous=true" if part == "previous" else part).partition("=")
        key = _ALSO_CALLED.get(key, key)
        field = "lease_s" if key == "lease" else key.replace("-", "_")
        if key not in _REFERENCE_FIELDS or not value or field in fields:
            raise ArgumentTypeError(
                f"does not understand {key}: takes NAME, or source=NAME followed by any of "
                f"{', '.join(_REFERENCE_FIELDS[1:-1])} and previous, each once; version and "
                "previous are only for secrets; for several secrets or configs, repeat the flag"
            )
        if value == "default" and key not in {"source", "target"}:
            fields[field] = getattr(service_specs.ReferenceDraft, field)
        else:
            fields[field] = _READ.get(key, str)(value)
    if "source" not in fields:
        raise ArgumentTypeError("has no source; write source=NAME,target=FILE")
    return service_specs.ReferenceDraft(**fields)


def config_reference(text: str) -> service_specs.ReferenceDraft:
    """Parse a `--config` value: `NAME` or `source=NAME,target=FILE,uid=,gid=,mode=`."""
    draft = reference(text)
    if draft.to_json().keys() & {"version", "previous"}:
        raise ArgumentTypeError("takes no version or previous: a config has only one version")
    return service_specs.ReferenceDraft(source=draft.source, config=True).over(draft)


def add_reference_flags(parser: arguments.Parser) -> None:
    """Add the flags that set the whole list of secrets, or of configs, of a service."""
    parser.add_argument(
        "--secret",
        type=reference,
        action="append",
        metavar="SECRET",
        help="give the service a secret as a file: its name, or a long form such as "
        "source=NAME,target=FILE, which also takes uid=N, gid=N, mode=0440, "
        "version=primary|N, on-lease-loss=keep|wipe, lease=TIME and `previous[=false]`; "
        "repeatable",
    )
    parser.add_argument(
        "--config",
        type=config_reference,
        action="append",
        metavar="CONFIG",
        help="give the service a config as a file; written like --secret, but without "
        "`version` and `previous`; repeatable",
    )


def add_reference_changes(parser: arguments.Parser) -> None:
    """Add `--secret-add`, `--secret-rm`, `--config-add` and `--config-rm`."""
    for kind, read in (("secret", reference), ("config", config_reference)):
        pin = ", except a pinned version" if kind == "secret" else ""
        parser.add_repeatable(
            f"--{kind}-add",
            type=read,
            metavar=kind.upper(),
            help=f"add a {kind}, written as for --{kind}; replaces one with the same file name, "
            f"and keeps the settings that you do not name{pin}; reset one as in uid=default",
        )
        parser.add_repeatable(
            f"--{kind}-rm",
            metavar="NAME",
            help=f"take this {kind} away from the service; if it has no such {kind}, remove the "
            "file with this name; /run/secrets/NAME always means the file",
        )


def _given_references(
    args: Namespace, present: service_specs.ServiceSpec | None
) -> list[service_specs.ReferenceDraft]:
    """Return the secrets and configs that a service has after `--secret` and `--config`.

    Each flag replaces a whole list. If a flag is absent, its list is copied from `present`, the
    service's current spec.
    """
    existing = references_of(present) if present is not None else []
    secrets = _of_kind(existing, config=False) if args.secret is None else args.secret
    configs = _of_kind(existing, config=True) if args.config is None else args.config
    return [*secrets, *configs]


def changed_references(
    references: Sequence[service_specs.ReferenceDraft], args: Namespace
) -> list[service_specs.ReferenceDraft]:
    """Return `references` with the `-add` and `-rm` flags for secrets and configs applied.

    A file keeps its settings also if the same command removes its old secret, as Swarm's users do
    to swap one.
    """
    secrets = [inherit_settings(added, references) for added in args.secret_add]
    configs = [inherit_settings(added, references) for added in args.config_add]
    return [
        *_apply_reference_changes(
            _of_kind(references, config=False), secrets, args.secret_rm, "secret", args.name
        ),
        *_apply_reference_changes(
            _of_kind(references, config=True), configs, args.config_rm, "config", args.name
        ),
    ]


def _of_kind(
    references: Sequence[service_specs.ReferenceDraft], *, config: bool
) -> list[service_specs.ReferenceDraft]:
    return [draft for draft in references if draft.config is config]


def _apply_reference_changes(
    references: Sequence[service_specs.ReferenceDraft],
    added: Sequence[service_specs.ReferenceDraft],
    removed: Sequence[str],
    kind: str,
    service: str,
) -> list[service_specs.ReferenceDraft]:
    by_target = {target_of(draft): draft for draft in references}
    for name in removed:
        gone = find_removed(references, name)
        if not gone:
            present = dict.fromkeys(draft.source for draft in by_target.values())
            absent = arguments.describe_absent("the service", f"reference to {kind}", name, present)
            raise InvalidRequest(f"{absent}; see `strongroom service inspect {service}`")
        for found in gone:
            by_target.pop(target_of(found), None)
    return [*({**by_target, **{target_of(draft): draft for draft in added}}).values()]
