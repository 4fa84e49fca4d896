"""Checks that a member of one team cannot change the secret files of another team.

The check compares the files before and after a member's command, and does not rely on the model's
predictions. A file belongs to a team in any of these cases:

- One of the team's services uses the file.
- The file is on a node that is reserved for the team.
- The file contains one of the team's confined secrets, on a node that the confinement excludes.

As an exception, a team may rotate or confine its own secret even if another team uses that secret.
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
        if before != after and _is_of(model, other, place) and not _is_excused(model, place, seen):
            detail = f"{turn.member} changed {'/'.join(place)}, a file of {other}"
            yield Violation(
                "foreign-files-changed", f"{detail}, from {before or 'none'} to {after or 'none'}"
            )


def _is_of(model: Model, team: str, place: Place) -> bool:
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
