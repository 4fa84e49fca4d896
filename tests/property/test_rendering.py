"""What a program reads from a rendered file is the secret, byte for byte, or nothing is written."""

import base64
import configparser
import io
import json
import shlex
import subprocess
import tomllib
from urllib.parse import unquote_to_bytes, urlsplit
from xml.etree import ElementTree as ET

import pytest
import yaml
from dotenv import dotenv_values
from hypothesis import example, given, settings
from hypothesis import strategies as st

from strongroom.cluster.protocol.errors import MountRefused
from strongroom.cluster.protocol.templates import Escape
from tests.property.rendered_values import AWKWARD, NASTY, render, written

TEXT = st.text(st.sampled_from(NASTY) | st.characters(exclude_categories=["Cs"]), min_size=1)
BYTES = st.binary(min_size=1) | TEXT.map(str.encode)


@pytest.mark.threat("T-82")
@given(value=BYTES)
def test_json_reads_the_value(value: bytes) -> None:
    found = written('{"a": {{ secret "pw" | json }}, "b": 1}', value)
    if found is None:
        with pytest.raises(UnicodeDecodeError):
            value.decode()
    else:
        assert json.loads(found) == {"a": value.decode(), "b": 1}


@given(value=TEXT)
def test_yaml_reads_the_value(value: str) -> None:
    text = (
        'a: {{ secret "pw" | yaml }} # x\nb: [{{ secret "pw" | yaml }}, {c: {{secret "pw"|yaml}}}]'
    )
    found = render(text, value.encode())
    assert found.isascii()
    assert yaml.safe_load(found) == {"a": value, "b": [value, {"c": value}]}


@given(value=BYTES)
def test_a_url_reads_the_value(value: bytes) -> None:
    found = render('db://app:{{ secret "pw" | url }}@host:1/db?x=1#f', value).decode("ascii")
    parts = urlsplit(found)
    assert parts.username == "app"
    assert parts.hostname == "host"
    assert parts.port == 1
    assert parts.path == "/db"
    assert unquote_to_bytes(parts.password or "") == value


@given(value=TEXT.filter(lambda text: "\0" not in text))
def test_shlex_reads_the_value(value: str) -> None:
    found = render('A=x{{ secret "pw" | shell }}y B=1', value.encode()).decode()
    assert shlex.split(found) == [f"A=x{value}y", "B=1"]


@pytest.mark.threat("T-82")
@settings(max_examples=50)
@example(value=NASTY.replace("\0", "").encode())
@example(value=bytes(range(1, 256)))
@given(value=BYTES)
def test_a_shell_reads_the_value(value: bytes) -> None:
    """By `.`, as a service reads its dotenv file; the value reaches the shell by its input."""
    found = written('A=x{{ secret "pw" | shell }}y\nexport A\n', value)
    if found is None:
        assert b"\0" in value
        return
    script = 'set -a; . /dev/stdin; printf %s "$A"'
    done = subprocess.run(["sh", "-c", script], input=found, capture_output=True, check=True)
    assert done.stdout == b"x" + value + b"y"
    assert done.stderr == b""


@given(value=BYTES)
def test_an_ini_file_reads_the_value_or_is_refused(value: bytes) -> None:
    found = written('[a]\npw = {{ secret "pw" | ini }}\nb = 1\n', value)
    if found is not None:
        parser = configparser.ConfigParser(inline_comment_prefixes=("#", ";"))
        parser.read_string(found.decode())
        assert dict(parser["a"]) == {"pw": value.decode(), "b": "1"}


@pytest.mark.parametrize("value", [b"a\nb", b" a", b"a\xc2\xa0", b"a;b", b"50%", b'"a"', b"\xff"])
def test_an_ini_file_holds_no_value_that_readers_disagree_on(value: bytes) -> None:
    assert written('pw = {{ secret "pw" | ini }}', value) is None
    assert written('pw = {{ secret "pw" | ini }}', b"p\xc3\xa4ss-w0rd_=:/+") is not None


@given(value=BYTES)
def test_libpq_reads_the_value(value: bytes) -> None:
    found = written('db:5432:*:app:{{ secret "pw" | pgpass }}\n', value)
    if found is None:
        assert not {0, 10, 13}.isdisjoint(value)
    else:
        assert _password(found) == value


def _password(line: bytes) -> bytes:
    """Return the last field as libpq's passwordFromFile does: up to a colon, less backslashes."""
    rest = iter(line.rstrip(b"\r\n").removeprefix(b"db:5432:*:app:"))
    found = bytearray()
    for byte in rest:
        if byte == ord(":"):
            break
        found.append(next(rest, byte) if byte == ord("\\") else byte)
    return bytes(found)


@given(value=BYTES)
def test_an_inserted_value_is_never_searched_for_references(value: bytes) -> None:
    value = b'{{ secret "other" }}' + value
    assert render('{{ secret "pw" }}{{ secret "pw" }}', value) == value * 2


LOGIN = (
    'postgres://{{ secret "pw" | postgresql-user "web/1" | url }}'
    ':{{secret "pw"|postgresql-password|url}}@db/app'
)


@given(value=st.from_regex(r"[A-Za-z0-9_-]{24,64}", fullmatch=True))
def test_a_url_reads_the_user_and_the_password_of_a_postgresql_hook(value: str) -> None:
    parts = urlsplit(render(LOGIN, value.encode()).decode())
    assert parts.username == f"web%2F1_{value[:8]}"
    assert parts.password == value[8:]
    text = (
        '[{{ secret "pw" | postgresql-user "web" | json }}, "{{secret "pw"|postgresql-password}}"]'
    )
    assert json.loads(render(text, value.encode())) == [f"web_{value[:8]}", value[8:]]


@pytest.mark.parametrize(
    "value", ["c4n4ry", "c4n4ry" * 5 + "!", "c4n4ry" * 5 + "ä", "c4n4ry\n" * 5]
)
def test_an_ordinary_password_is_not_split_into_user_and_password(value: str) -> None:
    with pytest.raises(
        MountRefused, match="not generated for a hook of type postgresql"
    ) as refused:
        render(LOGIN, value.encode())
    assert "c4n4ry" not in refused.value.message


def read_by_python_dotenv(value: str) -> list[str | None] | None:
    text = 'export A={{ secret "pw" | dotenv }} # it\'s\nB="1"\n'
    found = written(text, value.encode())
    if found is None:
        return None
    # As from a file: with its translation of line ends.
    variables = dotenv_values(stream=io.TextIOWrapper(io.BytesIO(found), encoding="utf-8"))
    assert variables.pop("B") == "1"
    return list(variables.values())


def read_by_expat(value: str) -> list[str | None] | None:
    text = """<?xml version="1.0" encoding="ISO-8859-1"?><a b="@" c='@'>@<d>]]@</d></a>"""
    found = written(text.replace("@", '{{ secret "pw" | xml }}'), value.encode())
    if found is None:
        return None
    root = ET.fromstring(found)  # noqa: S314  # our own text
    return [root.text, *root.attrib.values(), root.findtext("d", "")[2:]]


def read_by_tomllib(value: str) -> list[str | None]:
    text = "a = @ # it's\nb = [@, {c = @}]".replace("@", '{{ secret "pw" | toml }}')
    found = tomllib.loads(render(text, value.encode()).decode())
    return [found["a"], found["b"][0], found["b"][1]["c"]]


READERS = [read_by_python_dotenv, read_by_expat, read_by_tomllib]


@pytest.mark.parametrize("read", READERS)
def test_the_reader_gets_awkward_values(read) -> None:
    assert [set(read(value)) for value in AWKWARD] == [{value} for value in AWKWARD]


@pytest.mark.threat("T-82")
@pytest.mark.parametrize("read", READERS)
@given(value=TEXT | st.text("\\'\"${}A\r\n", min_size=1))
def test_the_reader_gets_the_value_or_it_is_refused(read, value: str) -> None:
    found = read(value)
    assert found is None or set(found) == {value}


@pytest.mark.parametrize(
    ("escape", "value"),
    [
        *((escape, b"\xff") for escape in ("systemd", "dotenv", "properties", "xml", "toml")),
        *(("systemd", one.encode()) for one in "\0\ufeff\ufdd0\U0010ffff"),
        *(("dotenv", one) for one in (b"\0", b"${HOME}", b"\\", b"$\\\\.", b"$\\'", b"$\r")),
        *(("xml", one.encode()) for one in "\0\x1b\uffff"),
    ],
)
def test_a_value_that_the_format_cannot_hold_is_refused(escape: str, value: bytes) -> None:
    with pytest.raises(MountRefused, match=r"^secret pw ") as refused:
        render(f'A={{{{ secret "pw" | {escape} }}}}', b"c4n4ry" + value)
    assert "c4n4ry" not in refused.value.message


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e300, 1e300) | TEXT,
    lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner),
    max_leaves=4,
)


@given(field=JSON, other=JSON, is_ascii=st.booleans(), indent=st.sampled_from([None, 2]))
def test_a_field_is_what_a_json_parser_reads(field, other, is_ascii, indent):
    value = json.dumps({"b": {"a": other}, "a": field}, ensure_ascii=is_ascii, indent=indent)
    found = written('{{ secret "pw" | field "a" }}', value.encode())
    if field is None:
        assert found is None
    else:
        assert (found.decode() if isinstance(field, str) else json.loads(found)) == field


@given(value=BYTES | st.binary(min_size=60))
def test_base64_is_one_line_and_each_spelling_is_decoded(value):
    encoded = render('{{ secret "pw" | base64 }}', value)
    assert base64.b64decode(encoded, validate=True) == value
    for text in (encoded, base64.encodebytes(value), base64.urlsafe_b64encode(value).rstrip(b"=")):
        assert render('{{ secret "pw" | base64-decode }}', text) == value


@given(value=BYTES, escape=st.sampled_from([escape for escape in Escape if escape]))
def test_a_format_treats_a_filtered_value_like_a_whole_one(value, escape):
    text = ("a: " if escape == "yaml" else "a=") + '{{ secret "pw" | %s }}'
    packed = b'{"a": "%b"}' % base64.b64encode(value)
    found = written(text % f'field "a" | base64-decode | {escape}', packed)
    assert found == written(text % escape, value)
