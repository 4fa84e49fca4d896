"""Every field of every record belongs to a format of the store.

`tests/vectors/record_fields.json` lists the fields that the released formats introduced: format 1
with 0.1.0, format 2 with 0.2.0, and so on. It changes only when a further format is released.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from strongroom.cluster.seal.keyring import FIRST_FORMAT, FORMAT_3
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
    *(one for kind, record in RECORD_TYPES.items() for one in list_fields(record, kind.value)),
    *list_fields(AuditRecord, "audit"),
]
GATED_BY_THEIR_WRITER = {"audit.entries.node": FORMAT_3, "audit.entries.delivered": FORMAT_3}
"""Audit entries do not pass `check_writable`: the code that sets such a field checks the format."""


def _is_within(path: str, entries: Iterable[str]) -> bool:
    return any(f"{path}.".startswith(f"{entry}.") for entry in entries)


def _declared_format(path: str) -> int:
    """Return the format from which `check_writable` lets a field be written."""
    numbers = (number for number, entries in INTRODUCED.items() if _is_within(path, entries))
    return max(numbers, default=GATED_BY_THEIR_WRITER.get(path, FIRST_FORMAT))


def test_every_field_is_declared_for_the_format_that_introduced_it() -> None:
    wrong = [
        f"{one.path} belongs in NEW_IN_{needed} (store/records/codec.py)"
        for one in FIELDS
        if _declared_format(one.path) != (needed := RELEASED.get(one.path, NEXT_FORMAT))
    ]
    assert not wrong, "\n".join(wrong)


def test_no_field_of_a_released_format_is_removed_or_renamed() -> None:
    assert sorted(RELEASED.keys() - {one.path for one in FIELDS}) == []


def test_a_field_added_to_an_older_record_is_not_written_while_it_has_its_default() -> None:
    """Otherwise no such record could be written before `upgrade finish`. In an array, the check of
    the format would not see the field at all."""
    added = {entry for entries in INTRODUCED.values() for entry in entries}
    added |= GATED_BY_THEIR_WRITER.keys()
    wrong = [
        one.path
        for one in FIELDS
        if one.path in added
        and (
            one.field.required
            or one.struct.array_like
            or not one.struct.cls.__struct_config__.omit_defaults
        )
    ]
    assert wrong == []
