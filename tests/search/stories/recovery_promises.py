"""Pure functions that check a cluster's files, passwords and reports after a backup is restored."""

from collections.abc import Iterator

from tests.search.stories.model import PREVIOUS, Model, Observation, Violation
from tests.search.stories.recovery import Place

Contents = set[str | None]


def allow_held_files(model: Model, assigned: dict[Place, Contents]) -> dict[Place, Contents]:
    """Return the allowed contents of each secret file after a restore.

    Normally these are the contents in `assigned`, which come from the restored store. But a file
    must stay unchanged if its node still awaits `node admit`, or if the backup lacks its version.
    """
    recovery = model.recovery
    if recovery is None:
        return assigned
    allowed = {at: options for at, options in assigned.items() if at[0] not in recovery.awaited}
    undecided = {place[:2] for place in recovery.undecided()}
    for place, contents in allowed.items():
        if place[:2] in undecided and place not in recovery.files:
            contents.add(None)  # a service that was created again stays as a whole
        secret = model.secrets[place[2].removesuffix(PREVIOUS)]
        if place[2].endswith(PREVIOUS):  # an overlap does not end while nodes are awaited
            before = secret.versions[secret.before].value if secret.before else None
            allowed[place] = {*contents, before, None}
    for place, held in recovery.files.items():
        is_undecided = place not in recovery.decided
        if place[0] in recovery.awaited or (held.is_lost and is_undecided):
            allowed[place] = {held.content}
        elif is_undecided and (place not in allowed or place[2].endswith(PREVIOUS)):
            allowed[place] = {*allowed.get(place, {None}), held.content}
    return allowed


def name_wrong_file(model: Model, place: Place) -> str:
    """Return the name of the violation to report if the file at `place` has the wrong content.

    An example is "changed-before-admission".
    """
    if model.recovery and place[0] in model.recovery.awaited:
        return "changed-before-admission"
    if model.recovery and place in model.recovery.retained():
        return "lost-value-destroyed"
    return "wrong-previous-file" if place[2].endswith(PREVIOUS) else "wrong-file"


def check_lost_list(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that `backup lost` lists every file whose version the restored backup lacks.

    The command may also list files that the restored store does not assign to their node.
    """
    expected, optional = set(), set()
    if recovery := model.recovery:
        assigned = {
            (node, service, referred.name) for node, service, referred, _ in model.references()
        }
        reported = recovery.reported()
        optional |= recovery.vanished
        for place, held in recovery.files.items():
            row = (*place[:2], held.secret, held.version)
            if place in reported:
                expected.add(row)
            elif place in recovery.decided:
                optional |= {row} if place[0] in recovery.awaited else set()
            elif row[:3] not in assigned:
                optional.add(row)
    for node, service, secret, version in sorted(expected - seen.lost):
        detail = f"`backup lost` omits version {version} of {secret} in {node}/{service}"
        yield Violation("lost-value-not-listed", detail)
    for node, service, secret, version in sorted(seen.lost - expected - optional):
        detail = f"`backup lost` names version {version} of {secret} in {node}/{service}"
        yield Violation("false-loss", detail)


def check_reported_versions(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that each file contains the version that `service ps` reports as mounted."""
    recovery = model.recovery
    for place, number in sorted(seen.mounted.items()):
        if place[0] in model.awaited | model.away or model.nodes[place[0]].evicted:
            continue
        version, content = model.secrets[place[2]].versions.get(number), seen.files.get(place)
        held = recovery.files.get(place) if recovery else None
        if version is not None:
            is_right = version.value in {None, content}
        else:
            is_right = held is not None and (held.version, held.content) == (number, content)
        if not is_right:
            detail = f"{'/'.join(place)} has {content}, and is reported as version {number}"
            yield Violation("wrong-version-reported", detail)


def check_held_passwords(model: Model, seen: Observation) -> Iterator[Violation]:
    """Check that no Redis password is revoked too early after a restore.

    All passwords must stay valid until `node admit` has been run for every node. A password that
    nodes have but the backup lacks must stay valid until the operator replaces or discards it.
    """
    if (recovery := model.recovery) is None:
        return
    retained = {held.content for held in recovery.retained().values()}
    for account, passwords in recovery.passwords.items():
        needed = passwords if recovery.awaited else passwords & retained
        if refused := needed - seen.logins[account]:
            detail = f"Redis refuses {min(refused)} of {account} before the operator has decided"
            yield Violation("revoked-before-decision", detail)
