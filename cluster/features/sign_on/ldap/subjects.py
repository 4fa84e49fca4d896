"""Converts between an LDAP entry's id and the *subject*, the string that identifies a person.

By default, the subject is the entry's UUID. With `--id-attribute`, an admin can choose another id,
such as an employee number. But the same number could mean a different person in another attribute,
or under another search base.

So a custom subject also includes the attribute's name and a digest of the search base. The digest
is omitted for a UUID, which is unique anyway. This module does no I/O.
"""

import hashlib
import re
from typing import Final
from urllib.parse import quote, unquote_to_bytes
from uuid import UUID

from strongroom.cluster.features.sign_on.ldap.presets import PRESETS
from strongroom.cluster.store.records.directory import Directory

_MAX_SUBJECT: Final = 255
_BASE_DIGITS: Final = 12
_UUID: Final = re.compile(rb"(-?[0-9A-Fa-f]){32}")


def make_subject(settings: Directory, value: bytes) -> str:
    """Return the subject (stable user id) of the person whose LDAP id attribute is `value`.

    Raises ValueError if `value` is empty, too long or malformed.
    """
    if not settings.id_attribute:
        is_binary = PRESETS[settings.preset].has_binary_id
        return str(UUID(bytes_le=value) if is_binary else UUID(value.decode()))
    subject = f"{_name_scope(settings, value)}:{quote(value, safe='')}"
    if not value or len(subject) > _MAX_SUBJECT:
        raise ValueError("the id is empty or too long")
    return subject


def read_subject(settings: Directory, subject: str) -> bytes | None:
    """Return the value of the LDAP id attribute from which `make_subject` made `subject`.

    Returns None if `subject` does not fit the current `settings`, for example because the id
    attribute has changed.
    """
    try:
        if not settings.id_attribute and PRESETS[settings.preset].has_binary_id:
            return UUID(subject).bytes_le
        value = unquote_to_bytes(subject.rpartition(":")[2])
        return value if make_subject(settings, value) == subject else None
    except ValueError:
        return None


def _name_scope(settings: Directory, value: bytes) -> str:
    attribute = settings.id_attribute.lower()
    if _UUID.fullmatch(value):
        return attribute
    return f"{attribute}:{hashlib.sha256(settings.base.encode()).hexdigest()[:_BASE_DIGITS]}"
