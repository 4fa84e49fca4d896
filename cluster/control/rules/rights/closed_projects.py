"""Stops deployers from adding objects to a closed project that they do not control. Pure.

An object joins a project by getting the project's label. A deployer can normally put any label on
their own objects, and so could join any project. Operators with the role `member` need no such
check, because they can set only labels that they control.
"""

from collections.abc import Iterator, Sequence

from strongroom.cluster.control.policy import Principal, Role, in_reach
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.indexes import use_of
from strongroom.cluster.store.records.members import Level
from strongroom.cluster.store.steps import Create, Replace, Require, Step
from strongroom.cluster.store.view import View


def check_projects_open(view: View, principal: Principal, steps: Sequence[Step]) -> list[Require]:
    """Raise PermissionDenied if a deployer adds an object to a closed project.

    Projects whose label the deployer controls are exempt. `steps` is the deployer's planned write.

    Returns conditions to add to the write. They make it fail if an admin closes an affected project
    before the commit.
    """
    if principal.role is not Role.DEPLOYER:
        return []
    conditions = []
    for label in sorted(set(_added_labels(steps))):
        if label in principal.labels.items() or in_reach(principal, dict([label]), Level.CONTROL):
            continue
        view.projects.check()  # a damaged project may have any label
        stored = view.projects.get(view.project_use.project_with(label) or "")
        if stored is None:
            continue
        if stored.record.closed:
            raise PermissionDenied(
                f"label {stored.record.label} belongs to a closed project; leave it out, or ask an "
                "admin for `control` of it"
            )
        conditions.append(Require(stored))
    return conditions


def _added_labels(steps: Sequence[Step]) -> Iterator[tuple[str, str]]:
    for step in steps:
        match step:
            case Create(record):
                yield from use_of(record)[0].items()
            case Replace(stored, record):
                yield from use_of(record)[0].items() - use_of(stored.record)[0].items()
            case _:
                pass
