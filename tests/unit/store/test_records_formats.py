"""Every field of every record belongs to a format of the store.

`tests/vectors/record_fields.json` lists the fields that the released formats introduced: format 1
with 0.1.0, format 2 with 0.2.0, and so on. It changes only when a further format is released.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from strongroom.cluster.seal.keyring import FIRST_FORMAT, FORMAT_3, FORMAT_8
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.records.codec import INTRODUCED, RECORD_TYPES
from tests.harness.documentation.declared_fields import list_fields

RELEASED = {
    f"{struct}.{name}": int(number)
    for number, structs in json.loads(
        (Path(__file__).parents[2] / "vectors/record_fields.json").read_text()
    ).items()
    for struct, names in structs.items()
    for name in names.split()
}
"""The format that introduced each field."""
NEXT_FORMAT = max(RELEASED.values()) + 1
FIELDS = [
    *(
        declared
        for kind, record in RECORD_TYPES.items()
        for declared in list_fields(record, kind.value)
    ),
    *list_fields(AuditRecord, "audit"),
]
GATED_BY_THEIR_WRITER = {
    "audit.entries.node": FORMAT_3,
    "audit.entries.delivered": FORMAT_3,
    "audit.entries.address": FORMAT_8,
    "audit.entries.changes": FORMAT_8,
    "audit.entries.reason": FORMAT_8,
}
"""Audit entries do not pass `check_writable`: the code that writes a field checks the format."""


def _is_within(path: str, entries: Iterable[str]) -> bool:
    return any(f"{path}.".startswith(f"{entry}.") for entry in entries)


def _declared_format(path: str) -> int:
    """Return the first store format in which the record field `path` may be written."""
    numbers = (number for number, entries in INTRODUCED.items() if _is_within(path, entries))
    gated = (number for entry, number in GATED_BY_THEIR_WRITER.items() if _is_within(path, [entry]))
    return max((FIRST_FORMAT, *numbers, *gated))


def test_every_record_field_is_listed_under_the_store_format_that_introduced_it() -> None:
    wrong = [
        f"{declared.path} belongs in NEW_IN_{needed} (store/records/codec.py)"
        for declared in FIELDS
        if _declared_format(declared.path) != (needed := RELEASED.get(declared.path, NEXT_FORMAT))
    ]
    assert not wrong, "\n".join(wrong)


def test_no_field_of_a_released_format_is_removed_or_renamed() -> None:
    assert sorted(RELEASED.keys() - {declared.path for declared in FIELDS}) == []


def test_new_field_of_an_existing_record_type_is_not_encoded_if_it_has_its_default() -> None:
    """Until an admin runs `upgrade finish`, the store refuses records that contain new fields. If a
    new field were encoded even with its default, no record of that type could be written.

    The store detects new fields by name, so these records must not be encoded as arrays either.
    """
    added = {entry for entries in INTRODUCED.values() for entry in entries}
    added |= GATED_BY_THEIR_WRITER.keys()
    wrong = [
        declared.path
        for declared in FIELDS
        if declared.path in added
        and (
            declared.field.required
            or declared.struct.array_like
            or not declared.struct.cls.__struct_config__.omit_defaults
        )
    ]
    assert wrong == []
