"""Whatever a release stored must still open, and mean the same.

`tests/vectors/record_fields.json` lists the fields that each released store format introduced, as
`name` or `name=default`. It changes only when a further format is released.
"""

import json
from pathlib import Path

import msgspec

from strongroom.cluster.protocol.store_format import FIRST_FORMAT, NEWEST_FORMAT
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.records.codec import RECORD_TYPES
from tests.harness.documentation.declared_fields import list_fields
from tests.harness.release.releases import PREVIOUS

FORMATS = json.loads((Path(__file__).parents[1] / "vectors/record_fields.json").read_text())
RELEASED = {
    f"{struct}.{text.partition('=')[0]}": (int(number), text)
    for number, structs in FORMATS.items()
    for struct, texts in structs.items()
    for text in texts.split()
}
"""The format that introduced each field, and the field as that file lists it."""
FIELDS = {
    declared.path: declared
    for kind, record in (*RECORD_TYPES.items(), ("audit", AuditRecord))
    for declared in list_fields(record, kind)
}


def describe(declared):
    """Return a field as `record_fields.json` lists it."""
    field = declared.field
    text = field.encode_name
    if not field.required:
        has_factory = field.default_factory is not msgspec.NODEFAULT
        default = field.default_factory() if has_factory else field.default
        text += "=" + msgspec.json.encode(default).decode()
    return text


def get_format(path):
    return RELEASED[path][0] if path in RELEASED else NEWEST_FORMAT


def list_later_fields():
    """Return the fields that are newer than the struct that declares them."""
    later = []
    for path, declared in FIELDS.items():
        struct = path.rpartition(".")[0]
        siblings = (f"{struct}.{field.encode_name}" for field in declared.struct.fields)
        if get_format(path) > min(map(get_format, siblings)):
            later.append(declared)
    return later


def test_every_released_format_is_listed():
    assert list(map(int, FORMATS))[: PREVIOUS.store_format] == list(
        range(FIRST_FORMAT, PREVIOUS.store_format + 1)
    )


def test_no_released_field_disappears_or_changes_its_default():
    released = {path: text for path, (_, text) in RELEASED.items()}
    assert {path: describe(FIELDS[path]) for path in released if path in FIELDS} == released


def test_new_field_has_a_format_that_is_not_released():
    """Managers with the same format share a store, and drop the fields that they do not know."""
    if str(NEWEST_FORMAT) in FORMATS:
        unlisted = [path for path in FIELDS if path not in RELEASED]
        assert unlisted == [], "raise NEWEST_FORMAT in cluster/seal/keyring.py"


def test_field_that_was_added_to_a_released_struct_has_a_default():
    assert [declared.path for declared in list_later_fields() if declared.field.required] == []


def test_struct_that_is_stored_as_an_array_keeps_the_order_of_its_released_fields():
    arrays = [path for path, declared in FIELDS.items() if declared.struct.array_like]
    for struct in {path.rpartition(".")[0] for path in arrays}:
        declared = [path for path in arrays if path.rpartition(".")[0] == struct]
        released = [path for path in RELEASED if path.rpartition(".")[0] == struct]
        assert declared[: len(released)] == released


def test_field_that_was_added_to_audit_records_is_not_encoded_while_it_has_its_default():
    """An audit record's digest is computed from its encoding, which must therefore never change.

    msgspec recognises a default by its identity, which is unreliable for a float.
    """
    wrong = [
        declared.path
        for declared in list_later_fields()
        if declared.path.startswith("audit.")
        if declared.struct.array_like
        or not declared.struct.cls.__struct_config__.omit_defaults
        or isinstance(declared.field.default, float)
    ]
    assert wrong == []
