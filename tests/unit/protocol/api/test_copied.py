"""A response that msgspec copies from a record has exactly the fields that the API declares."""

import msgspec

from strongroom.cluster.protocol.api.copied import copy_fields
from strongroom.cluster.protocol.api.sign_on import DirectorySettings
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.directory import Directory


def test_copy_has_the_defaults_that_the_store_omits_and_no_internal_field():
    directory = Directory(
        urls=("ldaps://a",), preset="p", base="b", group_base="g", name_attribute="uid",
        reader="r", reader_password=SecretBytes(b"hidden"), max_failures=3, failure="internal",
    )  # fmt: skip
    assert msgspec.json.encode(copy_fields(directory, DirectorySettings)) == (
        b'{"urls":["ldaps://a"],"preset":"p","base":"b","group_base":"g","name_attribute":"uid",'
        b'"reader":"r","max_failures":3,"full_schema":false,"person_filter":"","id_attribute":""}'
    )
