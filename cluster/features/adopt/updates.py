"""Brings up to date what earlier runs of `compose adopt` have moved. It writes nothing.

The record of those runs passes through the repair, the renewal after an image update, this run's
flags and the merges. Only then does `planning` add new credentials.
"""

from argparse import Namespace
from dataclasses import dataclass

from strongroom.cluster.features.adopt import merging, restarts
from strongroom.cluster.features.adopt.credentials import Resolved
from strongroom.cluster.features.adopt.engine import inspect_image
from strongroom.cluster.features.adopt.hook_network import patch_networks, with_hook_network
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Adoption, Corrections
from strongroom.cluster.features.adopt.project import Project, environment_of, mapping, services_of
from strongroom.cluster.features.adopt.renewal import plan_renewal
from strongroom.cluster.features.adopt.repair import Repair, plan_repair
from strongroom.cluster.protocol.errors import InvalidRequest


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Updates:
    """The earlier moves after this run's updates, without any newly found credential."""

    adoption: Adoption
    override: str
    """The patched text of the override file. Its record lacks the merges."""
    are_due: bool
    """Whether anything differs from what the earlier runs left."""
    repair: Repair
    corrections: Corrections
    merges: dict[str, str]
    """For each secret that is merged, the one that replaces it."""
    rewritten: list[str]
    """The services that need a restart, because the renewal changes a file that they read."""
    notes: list[str]


def plan_updates(
    args: Namespace, project: Project, resolved: Resolved, before: Adoption, override: str
) -> Updates:
    """Plan the updates of `before`, and of the text of the `override` file that records it."""
    repair = plan_repair(project, resolved, before, override, inspect_image, args.harmless)
    corrections = _merge_corrections(args, resolved, before.corrections)
    renewal = plan_renewal(
        project, resolved, repair.adoption, repair.override, inspect_image, args.harmless
    )
    restarting = restarts.follow_flags(args, resolved.configuration, renewal.adoption)
    with_restarts = restarts.patch_restarts(renewal.override, renewal.adoption, restarting)
    connected = with_hook_network(restarting, resolved.configuration, args.hook_network)
    with_networks = patch_networks(with_restarts, restarting, connected)
    merges, notes = merging.find_merges(before.moves, corrections.names, dict(args.secret_name))
    merged = merging.merge_secrets(connected, merges)
    return Updates(
        adoption=merged,
        override=with_networks,
        are_due=bool(repair.findings) or merged != before,
        repair=repair,
        corrections=corrections,
        merges=merges,
        rewritten=renewal.rewritten,
        notes=[*renewal.notes, *notes],
    )


def _merge_corrections(args: Namespace, resolved: Resolved, before: Corrections) -> Corrections:
    """Combine this run's correction flags, such as `--exclude`, with the saved flags.

    `before` has the flags that earlier runs saved. In a conflict, this run's flags win. Raises
    InvalidRequest if a flag refers to a name that the project does not have.
    """
    configuration = resolved.configuration
    known = {*resolved.inputs, *mapping(configuration, "services")}
    for name, service in services_of(configuration).items():
        keys = [*environment_of(service), *mapping(configuration, "secrets"), *WORD_FIELDS]
        known.update(keys, (f"{name}.{key}" for key in (*keys, *resolved.inputs)))
    names = dict(args.secret_name)
    for flag, given in (
        ("include", args.include),
        ("exclude", args.exclude),
        ("harmless", args.harmless),
        ("secret-name", names),
    ):
        # The error gives the position and not the text: a mistyped command line may have a
        # value in place of a name.
        if wrong := [place for place, selector in enumerate(given, 1) if selector not in known]:
            raise InvalidRequest(
                f"--{flag} number {wrong[0]} names nothing in this project; write NAME or "
                "SERVICE.NAME as in the compose file"
            )
    return Corrections(
        tuple(sorted({*before.include, *args.include} - {*args.exclude})),
        tuple(sorted({*before.exclude} - {*args.include} | {*args.exclude})),
        before.names | names,
        args.prefix or before.prefix,
    )
