"""What must hold after a restore, beside `promises.py`. Pure."""

from collections.abc import Iterator

from tests.search.stories.model import PREVIOUS, Model, Observation, Violation
from tests.search.stories.recovery import Place

Contents = set[str | None]


def allow_held_files(model: Model, assigned: dict[Place, Contents]) -> dict[Place, Contents]:
    """Return what each file may contain, given what the restored store assigns."""
    recovery = model.recovery
    if recovery is None:
        return assigned
    allowed = {at: one for at, one in assigned.items() if at[0] not in recovery.awaited}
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
    """Return the kind of violation that other content in this file is."""
    if model.recovery and place[0] in model.recovery.awaited:
        return "changed-before-admission"
    if model.recovery and place in model.recovery.kept():
        return "lost-value-destroyed"
    return "wrong-previous-file" if place[2].endswith(PREVIOUS) else "wrong-file"


def check_lost_list(model: Model, seen: Observation) -> Iterator[Violation]:
    """`backup lost` names each kept file; beyond these, only what the store does not assign."""
    expected, optional = set(), set()
    if recovery := model.recovery:
        assigned = {(node, service, one.name) for node, service, one, _ in model.references()}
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
    """A file has the bytes of the version that `service ps` calls mounted."""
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
    """Nothing is revoked while a node is awaited, nor a password in a kept file."""
    if (recovery := model.recovery) is None:
        return
    kept = {held.content for held in recovery.kept().values()}
    for account, passwords in recovery.passwords.items():
        needed = passwords if recovery.awaited else passwords & kept
        if refused := needed - seen.logins[account]:
            detail = f"Redis refuses {min(refused)} of {account} before the operator has decided"
            yield Violation("revoked-before-decision", detail)
