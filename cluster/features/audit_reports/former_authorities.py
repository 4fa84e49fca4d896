"""Verifies audit files that were made with the cluster's former keys.

After a theft, `backup restore --new-authorities` replaces the keys. Earlier signed checkpoints and
audit exports must remain verifiable. But the thief can forge such files with the old keys. So a
file made with an old key is accepted only if it covers nothing newer than the restored backup.
Source: docs/design/recovery.md#the-audit-log-after-a-theft.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from strongroom.cluster.manager.recovery.new_authorities import digest_checkpoint
from strongroom.cluster.pki.audit_statement import AuditStatement, verify_statement
from strongroom.cluster.protocol.errors import AuditChainBroken, PermissionDenied
from strongroom.cluster.protocol.ids import Incarnation
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_export import ExportReader
from strongroom.cluster.store.records.audit import AuditCheckpointRecord
from strongroom.cluster.store.records.cluster import ClusterRecord, FormerAuthorities


def verify_former_statement(file: bytes, cluster: ClusterRecord) -> AuditStatement | None:
    """Verify a checkpoint file that may have been signed before a restore replaced the CA.

    Returns the checkpoint's content (the *statement*), or None if no former CA verifies the
    signature. A thief may have the former CA's key. So a checkpoint that is newer than the restored
    backup raises PermissionDenied.
    """
    for former in cluster.former_authorities:
        try:
            statement = verify_statement(file, former.control, cluster.trust_domain)
        except PermissionDenied:
            continue
        if not _is_of_its_time(statement, former):
            raise PermissionDenied(
                "the checkpoint is signed under a replaced authority, and is newer than the backup "
                "that was restored, so a thief may have signed it; use an earlier checkpoint, or "
                "create one with `strongroom audit checkpoint`"
            )
        return statement
    return None


def _is_of_its_time(statement: AuditStatement, former: FormerAuthorities) -> bool:
    last = Incarnation(former.incarnation_counter, former.incarnation_unique)
    return (
        statement.at <= former.as_of
        and last.supersedes(statement.incarnation)
        and statement.checkpoint <= former.checkpoint_number
        # A chain that the backup lacks had ended before a trim.
        and all(
            head.last_link <= former.last_links[head.chain]
            if head.chain in former.last_links
            else statement.checkpoint < former.checkpoint_number
            for head in statement.chains
        )
    )


def find_forged_export(
    path: Path, formers: Sequence[FormerAuthorities], root_keys: Mapping[str, SecretBytes]
) -> str:
    """Return why the audit export at `path` may be forged, or "" if nothing suggests that.

    After a theft, a restore can replace the root key, but the thief still has the old key. So a
    file encrypted with an old key must date from before the restored backup.

    `formers` has an entry for each such restore. `root_keys` has the old root keys by id. The file
    is read with blocking I/O.
    """
    for former in formers:
        keys = [root_keys[key_id] for key_id in former.root_key_ids if key_id in root_keys]
        end = _read_checkpoint(path, keys) if keys else None
        if end is None:
            continue
        is_older = end.number < former.checkpoint_number and end.at <= former.as_of
        if not is_older and digest_checkpoint(end) != former.checkpoint_digest:
            return "it is sealed with a replaced root key, and the restored backup does not know it"
    return ""


def _read_checkpoint(path: Path, keys: Sequence[SecretBytes]) -> AuditCheckpointRecord | None:
    """Return the checkpoint at the end of an audit export file.

    Returns None if the file is damaged, or if none of `keys` decrypts it.
    """
    reader = ExportReader(path, keys[0], former=keys[1:])
    with suppress(AuditChainBroken, OSError):
        for _ in reader.read_records():
            pass
    return reader.checkpoint
