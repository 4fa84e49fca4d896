"""Decides whether an imported entry is an edit, or a stale value that must not return. Pure.

A script imports the same file at every run, and meanwhile somebody rotates a secret by hand. The
entry then differs from the current value, just as an edit would. To tell them apart, a secret
remembers a keyed digest of its *last import*: an entry that still has that value was not edited.

The digest is missing if the secret was not imported since the upgrade. After a restore it may be
outdated, because later imports are lost. Either way, an entry that differs may be stale, so it
replaces a value that was rotated by other means only if the user names it. If it has also leaked,
it is certainly an old value, and is skipped as stale.

A secret may also be imported from two files. The older one differs from the last import, although
nobody has edited it. So the secret remembers a digest for each file too. Which of the two files is
right is unclear, so the older entry replaces the value only if the user names it.

Begin with `judge`. Source: ADR 0028.
"""

import hmac
from typing import Final, NamedTuple

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.api.imports import Verdict
from strongroom.cluster.store.records.secrets import ImportedFile, LastImport, SecretRecord

_MAX_FILES: Final = 4
_FILE_ID_BYTES: Final = 8


class Facts(NamedTuple):
    """What a manager has found out about an entry and its secret."""

    is_named: bool
    """Whether the user asked for this entry in particular, or it comes from an export."""
    is_current: bool
    is_last_import: bool
    """Whether the entry has the digest of the secret's last import."""
    is_unedited: bool
    """Whether the entry has the digest that its own file had at its last import."""
    has_leaked: bool
    may_have_lost_version: bool
    """Whether a node may hold a newer version, which a restore has lost."""


def judge(secret: SecretRecord, facts: Facts, first_version: int) -> Verdict:
    """Return what an entry means for `secret`. `first_version` is that of the cluster's record."""
    if facts.is_current:
        return Verdict.SAME
    last = secret.last_import
    # If the imported version is still primary, no rotation can be undone. The entry then differs in
    # what the digest ignores, such as a final line break, and that is an edit.
    is_replaced = last is not None and last.version != secret.primary.number
    if last is not None and is_replaced and facts.is_last_import and not facts.is_named:
        imported = versions.find(secret, last.version)
        return Verdict.ROLLED_BACK if imported and imported.taken_back else Verdict.STALE
    is_edit = facts.is_named or (last is not None and last.first_version == first_version)
    may_be_stale = not is_edit and _was_rotated_by_other_means(secret)
    if facts.has_leaked:
        return Verdict.STALE if may_be_stale else Verdict.LEAKED
    if hook_of(secret):
        return Verdict.HOOK
    is_superseded = facts.is_unedited and not facts.is_last_import and not facts.is_named
    is_unsure = may_be_stale or is_superseded or (not is_edit and facts.may_have_lost_version)
    return Verdict.UNSURE if is_unsure else Verdict.CHANGED


def find_digest(secret: SecretRecord, file: bytes) -> bytes | None:
    """Return the digest of the value that `file` had for `secret` when it was last imported."""
    known = secret.last_import.files if secret.last_import else ()
    return next(
        (noted.digest for noted in known if noted.path_digest == file[:_FILE_ID_BYTES]), None
    )


def with_last_import(
    secret: SecretRecord, digest: bytes, file: bytes, first_version: int
) -> SecretRecord:
    """Return `secret` with its current value, whose keyed digest is `digest`, as last imported.

    `file` identifies the file that has the value, and is empty if that is not known.
    """
    files = _list_files_with(secret, file, digest)
    last = LastImport(digest, secret.primary.number, first_version, files)
    return msgspec.structs.replace(secret, last_import=last)


def remember(
    secret: SecretRecord, verdict: Verdict, digest: bytes, file: bytes, first_version: int
) -> SecretRecord:
    """Return `secret` after an import has seen an entry with this `verdict` and `digest`.

    Only a recognised entry shows what the file has. So a refused import is refused again.
    """
    if verdict is Verdict.SAME:
        return with_last_import(secret, digest, file, first_version)
    last = secret.last_import
    is_skipped = verdict in {Verdict.STALE, Verdict.ROLLED_BACK}
    if last is None or not is_skipped or not hmac.compare_digest(last.digest, digest):
        return secret
    files = _list_files_with(secret, file, digest)
    confirmed = msgspec.structs.replace(last, first_version=first_version, files=files)
    return msgspec.structs.replace(secret, last_import=confirmed)


def _list_files_with(secret: SecretRecord, file: bytes, digest: bytes) -> tuple[ImportedFile, ...]:
    known = secret.last_import.files if secret.last_import else ()
    if not file:
        return known
    latest = ImportedFile(file[:_FILE_ID_BYTES], digest)
    return (latest, *(noted for noted in known if noted.path_digest != latest.path_digest))[
        :_MAX_FILES
    ]


def _was_rotated_by_other_means(secret: SecretRecord) -> bool:
    """Return whether anything but an import has replaced a value that worked."""
    primary = secret.primary
    if secret.is_imported(primary):
        return False
    return primary.number > 1 or any(v.left_turn and not v.taken_back for v in secret.versions)
