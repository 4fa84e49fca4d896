"""Users' bytes become text as UTF-8, or are refused."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text

TEXT = "password=hunter2-\u00e9\r\n"
NOT_UTF_8 = {
    "utf-16": TEXT.encode("utf-16"),
    "utf-16-le": "password=hunter2".encode("utf-16-le"),
    "utf-16-be": "password=hunter2".encode("utf-16-be"),
    "utf-32": TEXT.encode("utf-32"),
    "cp1252": TEXT.encode("cp1252"),
    "cut": TEXT.encode()[:-3],
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf_8_is_read_with_its_line_breaks_and_without_its_mark(encoding):
    assert decode_text(TEXT.encode(encoding), "app.env") == TEXT


@pytest.mark.parametrize("content", NOT_UTF_8.values(), ids=NOT_UTF_8)
def test_other_encodings_are_refused_with_the_source_and_nothing_of_the_content(content):
    with pytest.raises(InvalidRequest) as refused:
        decode_text(content, "app.env")

    assert refused.value.message == "app.env is not UTF-8 text; save it as UTF-8"
    assert refused.value.__context__ is None
    assert refused.value.__cause__ is None
