"""Merges two secrets of an adopted compose project into one.

The user requests a merge by passing the name of an existing secret to `--secret-name`. A mounted
file then gets its content from that secret, but is not renamed. So the templates, the services in
the override file and the running containers need no change.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.features.adopt.credentials import Credential, Resolved
from strongroom.cluster.features.adopt.engine import list_containers, read_container_file
from strongroom.cluster.features.adopt.evidence import containers_of
from strongroom.cluster.features.adopt.logins import Servers
from strongroom.cluster.features.adopt.moves import WORD_FIELDS, Adoption, Insert, Move, Text, fill
from strongroom.cluster.features.adopt.naming import find_selector
from strongroom.cluster.features.adopt.originals import Original
from strongroom.cluster.features.adopt.project import environment_of, mapping
from strongroom.cluster.features.adopt.storing import fetch_own_secrets
from strongroom.cluster.features.adopt.waiting import is_complete
from strongroom.cluster.features.imports.imported_values import ImportedValues
from strongroom.cluster.features.imports.patterns import PLACEHOLDER
from strongroom.cluster.protocol.api import services
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes


def find_merges(
    moves: Sequence[Move], chosen: Mapping[str, str], given: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Work out which secrets the user wants to merge with `--secret-name`.

    `chosen` maps each variable to the secret name that the user chose, in this or an earlier run.
    Only this run's choices cause a merge, and `given` lists their variables.

    Returns (merges, notes). The merges map each old secret's name to its replacement. The notes
    tell the user about flags that have no effect.
    """
    existing = {secret for move in moves for secret in move.secret_files().values()}
    merges, notes = {}, []
    for move in moves:
        sources = {variable.name: variable.source for variable in move.variables}
        for key, secrets in move.secrets_by_key().items():
            selector = find_selector(chosen, move.service, key, sources.get(key) or key)
            if selector not in given or chosen[selector] in secrets:
                continue
            if chosen[selector] in existing and len(secrets) == 1:
                merges[secrets[0]] = chosen[selector]
            else:
                notes.append(
                    f"{move.service} ({key}) keeps {', '.join(secrets)}: after the move, "
                    "--secret-name can only merge one secret into another of this project"
                )
    if chained := sorted(merges.keys() & merges.values()):
        raise InvalidRequest(f"{chained[0]} would itself be merged; name the secret that remains")
    return merges, notes


def list_split_passwords(resolved: Resolved, adoption: Adoption) -> Iterator[str]:
    """Yield advice for each password that is wrongly stored as two separate secrets.

    The database then uses one secret, and its client the other. Rotating the database's secret
    would lock the client out. Releases up to 0.5.0 made this mistake when the client's password
    variable was also set in the database's container.
    """
    for move in adoption.moves:
        service = mapping(resolved.configuration, "services", move.service)
        values = dict.fromkeys(move.secret_files().values(), PLACEHOLDER.encode())
        texts = {variable.name: fill(variable.text, values).decode() for variable in move.variables}
        filled = {**service, "environment": environment_of(service) | texts}
        credentials = [
            Credential(move.service, key, key, PLACEHOLDER, secret=secrets[0])
            for key, secrets in move.secrets_by_key().items()
            if len(secrets) == 1
        ]
        servers = Servers({"services": {move.service: filled}}, credentials)
        for client in credentials:
            secrets = {server.secret for server in servers.find_account(client, at_itself=True)}
            is_chosen = find_selector(adoption.corrections.names, move.service, client.key, "")
            if len(secrets) == 1 and (own := secrets.pop()) != client.secret and not is_chosen:
                yield (
                    f"{client.key} logs in at {move.service} with {client.secret}, so a rotation "
                    f"of {own} locks it out; merge them with --apply --secret-name "
                    f"{move.service}.{client.key}={own}"
                )


def merge_secrets(adoption: Adoption, merges: Mapping[str, str]) -> Adoption:
    """Return `adoption` with secrets replaced according to `merges` (old name to new name)."""

    def merge_text(text: Text) -> Text:
        return tuple(
            Insert(merges[part.secret], part.url, part.file)
            if isinstance(part, Insert) and part.secret in merges
            else part
            for part in text
        )

    def merge_move(move: Move) -> Move:
        variables = (replace(old, text=merge_text(old.text)) for old in move.variables)
        files = (replace(old, secret=merges.get(old.secret, old.secret)) for old in move.files)
        words = {
            key: tuple(map(merge_text, old)) for key in WORD_FIELDS if (old := move.words(key))
        }
        return replace(move, variables=tuple(variables), files=tuple(files), **words)

    return replace(adoption, moves=tuple(map(merge_move, adoption.moves)))


def require_same_values(
    connection: Connection,
    before: Adoption,
    merges: Mapping[str, str],
    originals: Sequence[Original],
) -> None:
    """Raise InvalidRequest if merging secrets could change the value that a service receives."""
    secrets = fetch_own_secrets(connection, before)
    for old, new in merges.items():
        if old not in secrets or secrets[old].get("schedule"):
            raise InvalidRequest(
                f"secret {old} has a schedule or a hook, or is no longer this project's; see "
                f"`strongroom secret inspect {old}`, or merge {new} into it instead"
            )
        if _have_same_original(connection, (secrets[old], secrets[new]), originals):
            continue
        values = [next(_read_mounted(connection, before, name), None) for name in (old, new)]
        if None in values:
            raise InvalidRequest(
                f"{old} and {new} cannot be compared; start the project, so that containers have "
                "the current versions of both, and run this command again"
            )
        if values[0] != values[1]:
            raise InvalidRequest(
                f"{old} and {new} have different values; if they are one credential, first rotate "
                "both to the value that works"
            )


def _have_same_original(
    connection: Connection, pair: Sequence[Secret], originals: Sequence[Original]
) -> bool:
    names = {secret["name"] for secret in pair}
    values = {original.value for original in originals if original.secret in names}
    if len(values) != 1:
        return False
    value = SecretBytes(values.pop().encode(errors="surrogateescape"))
    return ImportedValues(connection).find_unchanged((secret, value) for secret in pair) == names


def _read_mounted(connection: Connection, adoption: Adoption, secret: str) -> Iterator[bytes]:
    """Yield the secret's primary version from each container that has it."""
    containers = list_containers(adoption.project) or ()
    for move in adoption.moves:
        targets = [target for target, name in move.secret_files().items() if name == secret]
        if targets and _has_primary(connection, move, adoption.node, targets[0]):
            for container in containers_of(move, containers):
                if value := read_container_file(container, f"{move.directory}/{targets[0]}"):
                    yield value


def _has_primary(connection: Connection, move: Move, node: str, target: str) -> bool:
    service = connection.send(services.inspect_service(move.name))
    versions = {file["target"]: file["version"] for file in service["spec"]["references"]}
    tasks = connection.send(services.list_tasks(move.name))["tasks"]
    return versions.get(target) == "primary" and any(
        task.get("node") == node and is_complete(task, service["spec_number"]) for task in tasks
    )
