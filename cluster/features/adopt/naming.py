"""Groups the credentials of a compose project into secrets, and names each secret. Pure.

Two equal passwords share a secret if their variables have the same name. They also share a secret
if a client uses the password to log in to a server (see `logins`). A secret from an earlier run
keeps its name.
"""

import hashlib
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Final

from strongroom.cluster.features.adopt.credentials import Credential
from strongroom.cluster.features.adopt.logins import Servers
from strongroom.cluster.features.adopt.moves import Adoption
from strongroom.cluster.features.adopt.project import Tree
from strongroom.cluster.protocol.errors import InvalidRequest

_NAME_LIMIT: Final = 63
_Moved = Mapping[str, Mapping[str, Sequence[str]]]
"""The names of already adopted secrets, by service name and then by variable or field name."""


def object_name(*parts: str) -> str:
    """Join `parts` into a valid name for a secret or a service.

    For example, `shop` and `DB_PASSWORD` give `shop-db-password`. A name that is too long is
    shortened, and ends in a hash.
    """
    name = re.sub(r"[^a-z0-9]+", "-", "-".join(parts).lower()).strip("-")
    if len(name) <= _NAME_LIMIT:
        return name
    return f"{name[: _NAME_LIMIT - 9]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def find_selector(chosen: Mapping[str, str], service: str, key: str, stem: str) -> str:
    """Return the key of `chosen` that applies to a credential, or "" if none does.

    `chosen` has the user's `--secret-name` flags. Its keys are *selectors*, such as `DB_PASSWORD`
    or `web.DB_PASSWORD`. The most specific selector wins. `service`, `key` and `stem` are the
    fields of the `Credential`.
    """
    selectors = (f"{service}.{key}", f"{service}.{stem}", key, stem)
    return next((selector for selector in selectors if selector in chosen), "")


def name_secrets(configuration: Tree, credentials: Sequence[Credential], before: Adoption) -> None:
    """Choose a secret name for each credential, and store it in `Credential.secret`.

    Raises InvalidRequest if two different values would get the same name.
    """
    chosen = before.corrections.names
    values: dict[str, str] = {}
    moved = {move.service: move.secrets_by_key() for move in before.moves}
    stems = Counter(stem for stem, _ in {*map(_identity, credentials)})
    prefix = before.corrections.prefix or before.project
    groups = _group(configuration, credentials)
    for group in sorted(groups, key=lambda group: not _recorded_names(group, moved)):
        first = group[0]
        # The service is part of the name where one variable has several values.
        base = (prefix, first.service if stems[object_name(first.stem)] > 1 else "", first.stem)
        name = _choose_name(group, base, moved, values)
        first_name = chosen.get(find_selector(chosen, first.service, first.key, first.stem), name)
        for credential in group:
            selector = find_selector(chosen, credential.service, credential.key, credential.stem)
            selector = "" if credential.is_beside else selector
            # A name for one service's variable separates it from the same variable of others.
            is_peer = _identity(credential) == _identity(first) and not credential.is_repetition
            credential.secret = chosen.get(selector, name if is_peer else first_name)
            if values.setdefault(credential.secret.lower(), first.value) != first.value:
                raise InvalidRequest(_describe_collision(credential, credentials))


def _identity(credential: Credential) -> tuple[str, str]:
    return object_name(credential.stem), credential.value


def _group(configuration: Tree, credentials: Sequence[Credential]) -> list[list[Credential]]:
    """Group the credentials that will share a secret.

    The secret is named after the first credential of its group.
    """
    sources = [credential for credential in credentials if not credential.is_repetition]
    in_service = {(source.service, source.value): source for source in reversed(sources)}
    anywhere = {source.value: source for source in reversed(sources)}
    groups = defaultdict(list)
    for credential in sorted(credentials, key=lambda credential: credential.is_repetition):
        source = credential
        if credential.is_repetition:
            source = anywhere.get(credential.value, credential)
            source = in_service.get((credential.service, credential.value), source)
        groups[_identity(source)].append(credential)
    servers = Servers(configuration, sources)
    group_of = {identity: identity for identity in groups}
    for identity in list(groups):
        owners = {
            group_of[_identity(server)]
            for client in groups[identity]
            for server in servers.find_account(client)
        }
        if len(owners) == 1 and (owner := owners.pop()) != identity:
            members = groups.pop(identity)
            groups[owner] += members
            group_of |= {_identity(member): owner for member in members if not member.is_repetition}
    return list(groups.values())


def _recorded_names(group: Sequence[Credential], moved: _Moved) -> list[str]:
    found = (
        moved.get(credential.service, {}).get(credential.key, ())
        if credential.recorded is None
        else (credential.recorded,)
        for credential in group
        if credential.recorded is not None or not credential.is_beside
    )
    return [secrets[0] for secrets in found if len(secrets) == 1 and secrets[0]]


def _choose_name(
    group: Sequence[Credential], base: Sequence[str], moved: _Moved, values: Mapping[str, str]
) -> str:
    """Return the name of the secret that will store the credentials in `group`.

    The name from an earlier run, found in `moved`, is preferred. A new name is built from the words
    in `base`, with a number if that name is taken. A name is taken if `values` maps it to a
    different password.
    """
    first = group[0]
    value = first.value
    for name in _recorded_names(group, moved):
        if values.get(name.lower(), value) == value:
            return name
    names = (object_name(*base, str(number) if number > 1 else "") for number in count(1))
    # The original of a secret in the same text may be gone, so that `values` lacks its name.
    taken = moved[first.service].get(first.key, ()) if first.recorded == "" else ()
    return next(name for name in names if values.get(name, value) == value and name not in taken)


def _describe_collision(credential: Credential, credentials: Sequence[Credential]) -> str:
    place = f"{credential.service}.{credential.key}"
    if any(f"{o.service}.{o.key}" == place and o.value != credential.value for o in credentials):
        return f"{place} has several values, which cannot share a name; leave out its --secret-name"
    return (
        f"{place} would share the secret {credential.secret} with another value; "
        f"add --secret-name {place}=NAME"
    )
