"""Checks that a member of one team cannot change the secret files of another team.

The check compares the files before and after the member's command. It protects:

- the files of the other team's services;
- all files on the nodes that are reserved for the other team;
- the other team's confined secrets, which must not appear on an excluded node.

Members may still rotate or confine their own team's secrets, whoever uses them. The check is
skipped if the member has `control` access to the other team. It is also skipped while a node is
unreachable, because files then change by themselves.
"""

from collections.abc import Iterator

from tests.search.stories.model import MEMBERS, PREVIOUS, Model, Observation, Violation
from tests.search.stories.recovery import Place


def check_foreign_files(model: Model, seen: Observation) -> Iterator[Violation]:
    turn = model.turn
    if turn is None or model.away:  # leases end, and tasks move
        return
    (other,) = (team for team, member in MEMBERS.items() if member != turn.member)
    if model.allows(turn.member, "control", other):
        return
    for place in sorted(turn.files.keys() | seen.files.keys()):
        before, after = turn.files.get(place), seen.files.get(place)
        if (
            before != after
            and _belongs_to_team(model, other, place)
            and not _is_excused(model, place, seen)
        ):
            detail = f"{turn.member} changed {'/'.join(place)}, a file of {other}"
            yield Violation(
                "foreign-files-changed", f"{detail}, from {before or 'none'} to {after or 'none'}"
            )


def _belongs_to_team(model: Model, team: str, place: Place) -> bool:
    node, name, file = place
    service, secret = model.services.get(name), model.secrets.get(file.removesuffix(PREVIOUS))
    return (
        model.nodes[node].reserved_for == team
        or (service is not None and service.team == team)
        or (secret is not None and secret.team == team and secret.kept_off == node)
    )


def _is_excused(model: Model, place: Place, seen: Observation) -> bool:
    node, name, file = place
    turn, service = model.turn, model.services.get(name)
    if service is None:
        return False
    shared = [secret for secret in service.references if _controls(model, secret)]
    changes = ({turn.kept_off[secret], model.secrets[secret].kept_off} for secret in shared)
    if any(len(change) > 1 and node in change for change in changes):
        return model.nodes[node].reserved_for in {None, service.team}
    if file.endswith(PREVIOUS):  # an overlap ends by itself
        return (node, name, file.removesuffix(PREVIOUS)) in turn.files
    is_rotation = place in turn.files and place in seen.files
    return is_rotation and (file in shared or file in turn.rotating)


def _controls(model: Model, secret: str) -> bool:
    return model.allows(model.turn.member, "control", model.secrets[secret].team)
