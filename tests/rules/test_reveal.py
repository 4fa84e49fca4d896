"""A secret leaves its `SecretBytes` only where it must: each place is listed with its reason."""

import ast
from collections.abc import Mapping

from tests.rules.imports import nodes_of

Modules = Mapping[str, ast.Module]

MAY_REVEAL = {
    # path: what it does with the plaintext
    "agent/mounts/generations.py": "writes the tmpfs file",
    "agent/features/vault_api/kv.py": "answers Vault's clients of the service that has the file",
    "agent/features/volume_plugin/server.py": "answers the Swarm that gave the service its secret",
    "agent/mounts/rendering.py": "writes a template's secrets into its text",
    "agent/workload/connection.py": "answers the workload that proved which service it is",
    "cluster/backup/keys.py": "hands keys to the cipher; sends the cluster its half of a new key",
    "cluster/client/admin_socket.py": "sends the unlock key to the local manager",
    "cluster/features/adopt/evidence.py": "compares a backup's values with the files in containers",
    "cluster/features/adopt/project.py": (
        "reads COMPOSE_FILE, a setting, with the reader of .env files"
    ),
    "cluster/client/connection.py": "sends a new value, and hands the operator's key to TLS",
    "cluster/features/docker_api/command.py": "writes the operator's key for a Docker client, 0600",
    "cluster/features/ui/forms/routes.py": "tells a form that was sent twice, by a keyed digest",
    "cluster/features/ui/forms/values.py": (
        "undoes the line ends that a browser put into a typed value"
    ),
    "cluster/client/context_files.py": "writes the operator's key, 0600",
    "cluster/client/credentials.py": "reads and shows tokens and keys on the terminal or in a file",
    "cluster/features/backup_export/writing.py": (
        "writes a backup's values to a pipe or a tmpfs, for its key"
    ),
    "cluster/features/imports/copies.py": "finds one imported value inside another",
    "cluster/features/imports/templates.py": "splits an imported value at its variables",
    "cluster/features/imports/formats.py": "reads the values in a file to import",
    "cluster/features/imports/marked_values.py": (
        "puts imported values into the body of their request"
    ),
    "cluster/control/operations/configs.py": (
        "answers a config, which may be read back, to operators"
    ),
    "cluster/control/duties/rotations.py": (
        "puts a value it made into a record that the store seals"
    ),
    "cluster/control/operations/contents.py": (
        "puts a new value into the record that the store seals"
    ),
    "cluster/dispatcher/template_support.py": "reads which formats a template's text uses",
    "cluster/manager/engine_start.py": "signs the engine's certificate",
    "cluster/hook/contract.py": "puts a new value into the message to the hook that takes it over",
    "cluster/features/hook_programs/mariadb_client.py": "logs the hook in, by a file in memory",
    "cluster/features/hook_programs/postgresql_client.py": "logs the hook in, by a file in memory",
    "cluster/features/hook_programs/redis.py": (
        "tells the hook's own password from the account's others"
    ),
    "cluster/features/hook_programs/redis_client.py": "logs the hook in",
    "cluster/features/hook_programs/server.py": (
        "derives from a new password what a database stores of it"
    ),
    "cluster/manager/joining.py": (
        "opens what a joining manager was given, and keeps it in the seal file"
    ),
    "cluster/manager/lifecycle.py": "hands a new unlock key to local root, for the caller to save",
    "cluster/manager/certificate.py": "hands the TLS key to the listener",
    "cluster/manager/admission.py": "seals the root key to a manager that joins",
    "cluster/manager/new_authorities.py": "puts replaced keys into records that the store seals",
    "cluster/manager/restoring.py": "puts the backup's root key into a record that the store seals",
    "cluster/manager/root_key.py": "puts a replaced root key into a record that the store seals",
    "cluster/pki/node_envelope.py": "hands values and message keys to the envelope's cipher",
    "cluster/pki/generated_keys.py": "derives the public half of a key that was just generated",
    "cluster/pki/join_token.py": "writes the token for the operator, and its digest for the store",
    "cluster/pki/trust_bundle.py": "sends a token to a manager that has proven its cluster",
    "cluster/pki/value_mark.py": "derives from a value, with a key, the marks that recognise it",
    "cluster/host/written_files.py": "removes from tokens and keys what copying added",
    "cluster/seal/aead.py": "hands keys and plaintext to the cipher",
    "cluster/seal/keyring.py": "encodes the epoch keys before they are wrapped",
    "cluster/seal/kept_key.py": "reads and shows the keys that people keep, and seals for them",
    "cluster/seal/unlock.py": "encodes the seal file before it is sealed",
    "cluster/features/sign_on/ldap/connection.py": (
        "sends a password to a verified directory server"
    ),
}

MAY_TOUCH_THE_BUFFER = {"cluster/protocol/secret_bytes.py"}


def reveals(module: ast.Module) -> bool:
    """Return whether the module names `reveal` on anything, called or passed on, or by getattr."""
    return any(
        (isinstance(node, ast.Attribute) and node.attr == "reveal")
        or (isinstance(node, ast.Constant) and node.value == "reveal")
        for node in nodes_of(module, ast.Attribute, ast.Constant)
    )


def test_only_listed_modules_reveal(modules: Modules) -> None:
    found = {path for path, module in modules.items() if reveals(module)}
    assert found - set(MAY_REVEAL) == set(), "a new way out for secrets: justify it in MAY_REVEAL"
    assert set(MAY_REVEAL) - found == set(), "no longer reveals: take it off the list"


def test_only_secret_bytes_touches_its_buffer(modules: Modules) -> None:
    strays = {
        path
        for path, module in modules.items()
        for node in nodes_of(module, ast.Attribute)
        if node.attr == "_buffer"
    }
    assert strays == MAY_TOUCH_THE_BUFFER


def test_detour_is_seen() -> None:
    assert reveals(ast.parse("way_out = secret.reveal"))
    assert reveals(ast.parse("getattr(secret, 'reveal')()"))
    assert not reveals(ast.parse("secret.wipe()"))
