"""Turns the id of an entry into the subject that identifies a person, and back. Pure.

The preset's UUID is the subject itself. Values of two other attributes, or of one attribute below
two bases, can be equal for different people. So such a subject names its attribute, and unless the
value is a UUID, its base: a change of settings then gives new subjects, never another person's.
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
    """Return the subject for a value of the id attribute. Raises ValueError."""
    if not settings.id_attribute:
        is_binary = PRESETS[settings.preset].has_binary_id
        return str(UUID(bytes_le=value) if is_binary else UUID(value.decode()))
    subject = f"{_name_scope(settings, value)}:{quote(value, safe='')}"
    if not value or len(subject) > _MAX_SUBJECT:
        raise ValueError("the id is empty or too long")
    return subject


def read_subject(settings: Directory, subject: str) -> bytes | None:
    """Return the value of the id attribute; None for a subject that these settings never give."""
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
