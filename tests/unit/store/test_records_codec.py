"""Records and fields unknown to earlier releases are refused until the store's format allows
them."""

import msgspec
import pytest

from strongroom.cluster.protocol.errors import InvariantViolation
from strongroom.cluster.seal.keyring import (
    FIRST_FORMAT,
    FORMAT_2,
    FORMAT_3,
    FORMAT_4,
    NEWEST_FORMAT,
)
from strongroom.cluster.store.records.codec import INTRODUCED, RECORD_TYPES, check_writable, encode
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.components.stores import build_node_record

NEW = {FORMAT_2: {"node.labels.zone", "name.rows.since", "config"}, FORMAT_3: {"node.later"}}


@pytest.mark.parametrize(
    ("kind", "record"),
    [
        (Kind.NODE, {"labels": {"zone": 1}}),
        (Kind.NAME, {"rows": [{}, {"since": 1}]}),
        (Kind.CONFIG, {}),
    ],
)
def test_new_record_types_and_fields_are_refused_in_an_older_store_format(
    kind: Kind, record: dict[str, object]
) -> None:
    plaintext = msgspec.msgpack.encode(record)
    with pytest.raises(InvariantViolation):
        check_writable(kind, plaintext, FIRST_FORMAT, NEW)
    check_writable(kind, plaintext, FORMAT_2, NEW)
    check_writable(kind, plaintext, NEWEST_FORMAT, NEW)


@pytest.mark.parametrize("older", [FIRST_FORMAT, FORMAT_2])
def test_field_added_in_store_format_3_is_refused_in_every_older_format(older: int) -> None:
    plaintext = msgspec.msgpack.encode({"later": 1})
    with pytest.raises(InvariantViolation, match="needs format 3"):
        check_writable(Kind.NODE, plaintext, older, NEW)
    check_writable(Kind.NODE, plaintext, FORMAT_3, NEW)


def test_store_format_1_accepts_a_record_that_uses_no_fields_of_later_formats() -> None:
    check_writable(Kind.NODE, encode(build_node_record("n1")), FIRST_FORMAT, NEW)


def test_table_of_store_formats_refers_only_to_existing_record_types_and_fields() -> None:
    for path in (path for paths in INTRODUCED.values() for path in paths):
        kind, *fields = path.split(".")
        found: object = RECORD_TYPES[Kind(kind)]
        for name in fields:
            (field,) = [declared for declared in _fields(found) if declared.encode_name == name]
            found = field.type


def _fields(found: object) -> tuple[msgspec.structs.FieldInfo, ...]:
    for inner in (found, *getattr(found, "__args__", ())):
        if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
            return msgspec.structs.fields(inner)
    return ()


def test_no_field_added_since_store_format_3_has_a_float_default() -> None:
    """A store in an older format refuses records with newer fields, so such fields must be omitted
    while they have their default. msgspec detects defaults by object identity, which is unreliable
    for floats. A float default could thus be written, and get the record refused.
    """
    for path in (*INTRODUCED[FORMAT_3], *INTRODUCED[FORMAT_4]):
        kind, *fields = path.split(".")
        found: object = RECORD_TYPES[Kind(kind)]
        for name in fields:
            (field,) = [declared for declared in _fields(found) if declared.encode_name == name]
            assert not isinstance(field.default, float), path
            found = field.type
