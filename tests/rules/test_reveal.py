"""Only allowlisted modules may access secret values and keys, each for a stated reason.

`MAY_TAKE` lists the modules that may obtain a `SecretBytes` wrapper, and `MAY_REVEAL` those that
may unwrap it. The checks only match names in the source, so they catch mistakes but not malice. See
docs/design/trusted-base.md.
"""

import ast
from collections.abc import Mapping

import pytest

from tests.rules.imports import find_nodes

Modules = Mapping[str, ast.Module]

MAY_REVEAL = {
    # path: what it does with the plaintext
    "agent/mounts/generations.py": "writes the tmpfs file",
    "agent/features/vault_api/kv.py": "answers Vault's clients of the service that has the file",
    "agent/features/volume_plugin/server.py": "answers the Swarm that gave the service its secret",
    "agent/mounts/rendering.py": "writes a template's secrets into its text",
    "agent/workload/connection.py": "answers the workload that proved which service it is",
    "cluster/backup/due.py": "hashes the unlock keys' verifiers, to notice that they changed",
    "cluster/backup/keys.py": "hands keys to the cipher; sends the cluster its half of a new key",
    "cluster/cli/secrets/config.py": "looks at the encoding of a template, which is no secret",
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
    "cluster/client/given_values.py": "asks the managers whether a secret has a given value",
    "cluster/client/credentials.py": "reads and shows tokens and keys on the terminal or in a file",
    "cluster/features/backup_export/writing.py": (
        "writes a backup's values to a pipe or a tmpfs, for its key"
    ),
    "cluster/features/imports/copies.py": "finds one imported value inside another",
    "cluster/features/imports/templates.py": "splits an imported value at its variables",
    "cluster/features/imports/formats.py": "reads the values in a file to import",
    "cluster/features/imports/imported_values.py": (
        "puts imported values into the body of their request"
    ),
    "cluster/control/operations/configs.py": (
        "answers a config, which may be read back, to operators"
    ),
    "cluster/hook/contract.py": "puts a new value into the message to the hook that takes it over",
    "cluster/features/hook_programs/mariadb_client.py": "logs the hook in, by a file in memory",
    "cluster/features/hook_programs/postgresql_client.py": "logs the hook in, by a file in memory",
    "cluster/features/hook_programs/redis.py": (
        "tells the hook's own password from the account's others"
    ),
    "cluster/features/hook_programs/redis_client.py": "logs the hook in",
    "cluster/control/rules/stored_hooks.py": "gives a stored hook its password and key",
    "cluster/features/hook_programs/storing.py": "reuses a stored password; sends a sealed hook",
    "cluster/features/hook_programs/passwords.py": (
        "derives from a new password what a database stores of it"
    ),
    "cluster/manager/membership/joining.py": (
        "opens what a joining manager was given, and keeps it in the seal file"
    ),
    "cluster/manager/lifecycle.py": "hands a new unlock key to local root, for the caller to save",
    "cluster/manager/keys/certificate.py": "hands the TLS key to the listener",
    "cluster/manager/membership/admission.py": "seals the root key to a manager that joins",
    "cluster/pki/ca.py": "hands an authority's key to the library that signs with it",
    "cluster/pki/node_envelope.py": "hands values and message keys to the envelope's cipher",
    "cluster/pki/generated_keys.py": "derives the public half of a key that was just generated",
    "cluster/pki/join_token.py": "writes the token for the operator, and its digest for the store",
    "cluster/pki/trust_bundle.py": "sends a token to a manager that has proven its cluster",
    "cluster/pki/key_digest.py": "derives the label of an adopted project from the operator's key",
    "cluster/protocol/value_lines.py": "removes from a line of text what `echo` or an editor added",
    "cluster/host/written_files.py": "removes from tokens and keys what copying added",
    "cluster/seal/aead.py": "hands keys and plaintext to the cipher",
    "cluster/seal/keyring.py": "encodes the epoch keys before they are wrapped",
    "cluster/seal/offline_key.py": "reads and shows the keys that people keep, and seals for them",
    "cluster/seal/unlock.py": "encodes the seal file before it is sealed",
    "cluster/features/sign_on/ldap/connection.py": (
        "sends a password to a verified directory server"
    ),
    "cluster/features/sign_on/client.py": "sends the client secret to the identity provider",
    "cluster/features/sign_on/operations.py": "checks that a client secret is one line of ASCII",
    "cluster/store/records/codec.py": "encodes a record's keys and values before it is sealed",
}

WAYS = {
    # what a module gets: the attributes and functions that give it; a common name with its module
    "a value": {"open_value", "open_row"},
    "any record, from its ciphertext": {"open_record", "open_entry"},
    "a record's keys in clear": {"codec.encode"},
    "the keyring": {"keyring", "index_key", "_cell"},
    "a root key": {"root_key", "next_root_key", "root_keys", "RootKeyRecord"},
    "a private key": {"private_key", "engine_ca_key", "tls_key"},
    "a proof key": {"proof_key", "verifier", "unlock_verifier"},
    "a secret of the sign-on": {"client_secret", "reader_password"},
}
NOT_A_KEY = {"cases.root_key"}  # the operations that rotate it

MAY_TAKE = {
    # what: {path below cluster/: why}
    "a value": {
        "control/operations/configs.py": "answers a config, which may be read back",
        "control/operations/exposed_values.py": "stores the digest of a value that was exposed",
        "control/operations/hook_values.py": "gives a hook the old and the new credential",
        "control/operations/repeated_values.py": "compares a new value with the current one",
        "dispatcher/issue.py": "answers a node that asks for a secret of its own task",
        "dispatcher/sessions.py": "sends a node the files of its tasks",
        "features/hook_programs/lost_credentials.py": "finds the database roles that are in use",
        "store/key_epochs.py": "seals it again with a new key",
        "store/sealed_store.py": "opens it for the others",
        "store/start_check.py": "checks that it opens",
    },
    "any record, from its ciphertext": {
        "backup/authorities.py": "finds the authority in a backup",
        "backup/file.py": "checks the sealed end of a backup",
        "backup/reading.py": "verifies a backup",
        "backup/secret_values.py": "proves that a backup has a value before its original goes",
        "features/backup_export/reading.py": "exports a backup's values, for its key",
        "features/events/record_history.py": "reads records as of earlier revisions",
        "manager/recovery/new_authorities.py": "seals a backup's records with new keys",
        "store/audit_chain.py": "reads the audit",
        "store/audit_export.py": "reads an export of the audit",
        "store/ingest.py": "fills the view",
        "store/migration.py": "copies the store to another storage engine",
        "store/sealed_store.py": "opens values",
    },
    "a record's keys in clear": {
        "backup/creating.py": "seals the record in a backup",
        "features/audit_reports/operations.py": "hashes a link of the audit",
        "manager/recovery/new_authorities.py": "seals a backup's records with new keys",
        "store/audit_chain.py": "hashes a link of the audit",
        "store/audit_export.py": "seals an export of the audit",
        "store/batch.py": "seals the record",
        "store/batcher.py": "seals links of the audit",
        "store/key_epochs.py": "seals the record with a new key",
        "store/sealed_store.py": "seals a draft for another manager",
    },
    "the keyring": {
        "backup/creating.py": "seals a backup",
        "backup/reading.py": "opens a backup",
        "control/operations/exposed_values.py": "computes digests of values, also with former keys",
        "control/operations/keys.py": "adds a key epoch",
        "control/requests.py": "commits a new keyring with the request that made it",
        "features/audit_reports/operations.py": "opens the newest link of an audit chain",
        "features/backup_export/reading.py": "finds a value in a backup",
        "features/events/record_history.py": "opens records as of earlier revisions",
        "manager/recovery/new_authorities.py": "replaces it in a backup",
        "manager/storage/new_cluster.py": "creates it",
        "manager/storage/upgrading.py": "raises the store's format, which is in the keyring",
        "manager/recovery/restoring.py": "copies a backup into a new store",
        "manager/keys/root_key.py": "wraps it with a new root key",
        "seal/keyring.py": "defines it",
        "store/audit_index.py": "opens links of the audit",
        "store/audit_trim.py": "finds the links to export and delete",
        "store/batch.py": "seals records",
        "store/batcher.py": "seals links of the audit",
        "store/ingest.py": "opens records",
        "store/key_epochs.py": "replaces it, and drops old epochs",
        "store/migration.py": "copies the store to another storage engine",
        "store/sealed_store.py": "has it for the others",
        "store/start_check.py": "opens the audit chains",
    },
    "a root key": {
        "backup/creating.py": "seals it for the keys that open a backup",
        "backup/export_copies.py": "verifies the audit exports of other managers",
        "features/audit_reports/operations.py": "opens audit exports",
        "features/backup_schedule/schedule.py": "verifies the backup that it has written",
        "features/store_migration/operations.py": "wraps the keyring of the copy",
        "manager/membership/admission.py": "seals it to a manager that joins",
        "manager/recovery/backup_while_waiting.py": "opens the store that has no majority",
        "manager/storage/engine_start.py": "unwraps the keyring",
        "manager/membership/joining.py": "receives it",
        "manager/lifecycle.py": "opens the store",
        "manager/storage/migration.py": "opens the copy of a store",
        "manager/recovery/new_authorities.py": "passes on the backup's, for its audit exports",
        "manager/storage/new_cluster.py": "wraps the first keyring",
        "manager/recovery/quorum_recovery.py": "wraps the keyring of the copy",
        "manager/recovery/restoring.py": "wraps the new keyring, and stores the backup's root key",
        "manager/keys/root_key.py": "replaces it",
        "seal/unlock.py": "keeps it in the seal file",
        "store/sealed_store.py": "has it for the others",
        "store/view.py": "has the table of former root keys",
    },
    "a private key": {
        "backup/authorities.py": "reads the control authority of a backup",
        "control/issuing.py": "signs certificates",
        "control/operations/authorities.py": "signs a new authority, and trust anchors",
        "control/operations/authority_renewal.py": "signs an authority's next certificate",
        "manager/membership/admission.py": "seals the engine CA's key to a manager that joins",
        "manager/keys/certificate.py": "serves TLS, and signs audit checkpoints",
        "manager/storage/engine_start.py": "signs the certificate of its etcd member",
        "manager/membership/joining.py": "proves who joins, and opens what the cluster sent",
        "manager/storage/new_cluster.py": "signs the first certificates",
        "manager/keys/root_key.py": "opens a new root key that another manager sent",
        "seal/unlock.py": "keeps keys in the seal file",
    },
    "a proof key": {
        "backup/creating.py": "stores that of a new recovery key",
        "backup/due.py": "notices that the unlock keys changed",
        "backup/keys.py": "seals the root key for a recovery key",
        "control/operations/keys.py": "stores and recognises unlock keys",
        "control/rules/rights/waiting_rights.py": "records the unlock key of a restore",
        "manager/membership/admission.py": "checks that a manager that joins has an unlock key",
        "manager/membership/joining.py": "shows that it has an unlock key",
        "manager/recovery/new_authorities.py": "refuses an unlock key that the stolen cluster knew",
        "manager/storage/new_cluster.py": "stores that of the first unlock key",
        "manager/recovery/restoring.py": "stores that of the unlock key of a restore",
        "manager/keys/unlocking.py": "checks that the key that unlocked it is the cluster's",
        "seal/unlock.py": "seals for an unlock key",
    },
    "a secret of the sign-on": {
        "features/sign_on/changes.py": "warns if new settings have none",
        "features/sign_on/ldap/reader.py": "logs in at the directory",
        "features/sign_on/ldap/settings.py": "stores the reader's password",
        "features/sign_on/logins.py": "calls the identity provider",
        "features/sign_on/operations.py": "checks the client secret",
        "features/sign_on/routes.py": "stores the client secret",
    },
}

MAY_TOUCH_THE_BUFFER = {"cluster/protocol/secret_bytes.py"}


def reveals(module: ast.Module) -> bool:
    """Return whether `module` accesses an attribute called `reveal`, even through getattr."""
    return any(
        (isinstance(node, ast.Attribute) and node.attr == "reveal")
        or (isinstance(node, ast.Constant) and node.value == "reveal")
        for node in find_nodes(module, ast.Attribute, ast.Constant)
    )


def list_imported(node: ast.ImportFrom) -> set[str]:
    """Return each name that an import statement imports, both as `name` and as `module.name`."""
    owner = (node.module or "").rpartition(".")[2]
    return {name for alias in node.names for name in (alias.name, f"{owner}.{alias.name}")}


def takes(module: ast.Module, names: set[str]) -> bool:
    """Return whether the module reads an attribute with one of the names, or imports one."""
    for node in find_nodes(module, ast.Attribute, ast.ImportFrom, ast.MatchClass, ast.Call):
        match node:
            case ast.Attribute(attr=name, ctx=ast.Load()) if name in names:
                if ast.unparse(node) not in NOT_A_KEY:
                    return True
            case ast.Attribute(ast.Name(owner) | ast.Attribute(attr=owner), name) if (
                f"{owner}.{name}" in names
            ):
                return True
            case ast.ImportFrom() if names & list_imported(node):
                return True
            case ast.MatchClass(kwd_attrs=fields) if names & set(fields):
                return True
            case ast.Call(ast.Name("getattr"), [_, ast.Constant(name), *_]) if name in names:
                return True
            case _:
                pass
    return False


@pytest.mark.parametrize("what", WAYS)
def test_only_listed_modules_access_secret_values_or_keys(modules: Modules, what: str) -> None:
    listed = {f"cluster/{path}" for path in MAY_TAKE[what]}
    found = {path for path, module in modules.items() if takes(module, WAYS[what])}
    assert found - listed == set(), f"takes {what}: use less, or justify it in MAY_TAKE"
    assert listed - found == set(), f"no longer takes {what}: take it off the list"


@pytest.mark.parametrize(
    "line",
    [
        "log.info('signing', key=record.private_key)",
        "log.info('done', record=codec.encode(record))",
        "from strongroom.cluster.store.records.codec import encode as plain",
        "store.open_value(secret_id, version)",
        "from strongroom.cluster.seal.envelope import open_record as read",
        "getattr(store, 'root_key', None)",
        "match record:\n    case AuthorityRecord(private_key=key): pass",
    ],
)
def test_source_scan_detects_each_way_of_accessing_secret_values_or_encryption_keys(line: str):
    names = set().union(*WAYS.values())
    assert takes(ast.parse(line), names)
    assert not takes(ast.parse("store.key_epoch, record.certificate, name.encode()"), names)


def test_only_allowlisted_modules_call_reveal_to_unwrap_a_secret(modules: Modules) -> None:
    found = {path for path, module in modules.items() if reveals(module)}
    assert found - set(MAY_REVEAL) == set(), "a new way out for secrets: justify it in MAY_REVEAL"
    assert set(MAY_REVEAL) - found == set(), "no longer reveals: take it off the list"


def test_only_the_secret_bytes_class_accesses_its_private_buffer(modules: Modules) -> None:
    strays = {
        path
        for path, module in modules.items()
        for node in find_nodes(module, ast.Attribute)
        if node.attr == "_buffer"
    }
    assert strays == MAY_TOUCH_THE_BUFFER


def test_indirect_use_of_the_reveal_method_is_detected() -> None:
    assert reveals(ast.parse("way_out = secret.reveal"))
    assert reveals(ast.parse("getattr(secret, 'reveal')()"))
    assert not reveals(ast.parse("secret.wipe()"))
