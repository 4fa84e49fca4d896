"""Each template filter escapes a secret so that parsers read it back exactly, or refuses it."""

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
from tests.property.rendered_values import AWKWARD, NASTY, render, try_render

TEXT = st.text(st.sampled_from(NASTY) | st.characters(exclude_categories=["Cs"]), min_size=1)
BYTES = st.binary(min_size=1) | TEXT.map(str.encode)


@pytest.mark.threat("T-82")
@given(value=BYTES)
def test_json_filter_round_trips_any_utf8_value(value: bytes) -> None:
    found = try_render('{"a": {{ secret "pw" | json }}, "b": 1}', value)
    if found is None:
        with pytest.raises(UnicodeDecodeError):
            value.decode()
    else:
        assert json.loads(found) == {"a": value.decode(), "b": 1}


@given(value=TEXT)
def test_yaml_filter_round_trips_any_text(value: str) -> None:
    text = (
        'a: {{ secret "pw" | yaml }} # x\nb: [{{ secret "pw" | yaml }}, {c: {{secret "pw"|yaml}}}]'
    )
    found = render(text, value.encode())
    assert found.isascii()
    assert yaml.safe_load(found) == {"a": value, "b": [value, {"c": value}]}


@given(value=BYTES)
def test_url_filter_round_trips_any_password(value: bytes) -> None:
    found = render('db://app:{{ secret "pw" | url }}@host:1/db?x=1#f', value).decode("ascii")
    parts = urlsplit(found)
    assert parts.username == "app"
    assert parts.hostname == "host"
    assert parts.port == 1
    assert parts.path == "/db"
    assert unquote_to_bytes(parts.password or "") == value


@given(value=TEXT.filter(lambda text: "\0" not in text))
def test_shell_filter_round_trips_through_shlex(value: str) -> None:
    found = render('A=x{{ secret "pw" | shell }}y B=1', value.encode()).decode()
    assert shlex.split(found) == [f"A=x{value}y", "B=1"]


@pytest.mark.threat("T-82")
@settings(max_examples=50)
@example(value=NASTY.replace("\0", "").encode())
@example(value=bytes(range(1, 256)))
@given(value=BYTES)
def test_shell_filter_round_trips_through_real_shell(value: bytes) -> None:
    """The template filter `shell` quotes a secret for use in a shell script. When `sh` sources the
    rendered file, as a service would, it must get exactly the original value.
    """
    found = try_render('A=x{{ secret "pw" | shell }}y\nexport A\n', value)
    if found is None:
        assert b"\0" in value
        return
    script = 'set -a; . /dev/stdin; printf %s "$A"'
    done = subprocess.run(["sh", "-c", script], input=found, capture_output=True, check=True)
    assert done.stdout == b"x" + value + b"y"
    assert done.stderr == b""


@given(value=BYTES)
def test_ini_filter_round_trips_value_or_refuses_it(value: bytes) -> None:
    found = try_render('[a]\npw = {{ secret "pw" | ini }}\nb = 1\n', value)
    if found is not None:
        parser = configparser.ConfigParser(inline_comment_prefixes=("#", ";"))
        parser.read_string(found.decode())
        assert dict(parser["a"]) == {"pw": value.decode(), "b": "1"}


@pytest.mark.parametrize("value", [b"a\nb", b" a", b"a\xc2\xa0", b"a;b", b"50%", b'"a"', b"\xff"])
def test_ini_filter_refuses_values_that_parsers_disagree_on(value: bytes) -> None:
    assert try_render('pw = {{ secret "pw" | ini }}', value) is None
    assert try_render('pw = {{ secret "pw" | ini }}', b"p\xc3\xa4ss-w0rd_=:/+") is not None


@given(value=BYTES)
def test_pgpass_filter_round_trips_value_or_refuses_it(value: bytes) -> None:
    found = try_render('db:5432:*:app:{{ secret "pw" | pgpass }}\n', value)
    if found is None:
        assert not {0, 10, 13}.isdisjoint(value)
    else:
        assert _parse_pgpass_password(found) == value


def _parse_pgpass_password(line: bytes) -> bytes:
    """Return the unescaped password of a .pgpass line, as libpq's passwordFromFile does."""
    rest = iter(line.rstrip(b"\r\n").removeprefix(b"db:5432:*:app:"))
    found = bytearray()
    for byte in rest:
        if byte == ord(":"):
            break
        found.append(next(rest, byte) if byte == ord("\\") else byte)
    return bytes(found)


@given(value=BYTES)
def test_template_syntax_inside_a_secret_value_is_not_expanded(value: bytes) -> None:
    value = b'{{ secret "other" }}' + value
    assert render('{{ secret "pw" }}{{ secret "pw" }}', value) == value * 2


LOGIN = (
    'postgres://{{ secret "pw" | postgresql-user "web/1" | url }}'
    ':{{secret "pw"|postgresql-password|url}}@db/app'
)


@given(value=st.from_regex(r"[A-Za-z0-9_-]{24,64}", fullmatch=True))
def test_postgresql_filters_split_value_into_user_and_password(value: str) -> None:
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
def test_postgresql_template_filters_refuse_a_value_not_generated_for_a_postgresql_hook(value: str):
    with pytest.raises(
        MountRefused, match="not generated for a hook of type postgresql"
    ) as refused:
        render(LOGIN, value.encode())
    assert "c4n4ry" not in refused.value.message


def read_by_python_dotenv(value: str) -> list[str | None] | None:
    text = 'export A={{ secret "pw" | dotenv }} # it\'s\nB="1"\n'
    found = try_render(text, value.encode())
    if found is None:
        return None
    # As from a file: with its translation of line ends.
    variables = dotenv_values(stream=io.TextIOWrapper(io.BytesIO(found), encoding="utf-8"))
    assert variables.pop("B") == "1"
    return list(variables.values())


def read_by_expat(value: str) -> list[str | None] | None:
    text = """<?xml version="1.0" encoding="ISO-8859-1"?><a b="@" c='@'>@<d>]]@</d></a>"""
    found = try_render(text.replace("@", '{{ secret "pw" | xml }}'), value.encode())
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
def test_dotenv_xml_and_toml_filters_round_trip_special_characters(read) -> None:
    assert [set(read(value)) for value in AWKWARD] == [{value} for value in AWKWARD]


@pytest.mark.threat("T-82")
@pytest.mark.parametrize("read", READERS)
@given(value=TEXT | st.text("\\'\"${}A\r\n", min_size=1))
def test_dotenv_xml_and_toml_filters_round_trip_or_refuse_any_text(read, value: str) -> None:
    found = read(value)
    assert found is None or set(found) == {value}


@pytest.mark.parametrize(
    ("escape", "value"),
    [
        *((escape, b"\xff") for escape in ("systemd", "dotenv", "properties", "xml", "toml")),
        *(("systemd", value.encode()) for value in "\0\ufeff\ufdd0\U0010ffff"),
        *(("dotenv", value) for value in (b"\0", b"${HOME}", b"\\", b"$\\\\.", b"$\\'", b"$\r")),
        *(("xml", value.encode()) for value in "\0\x1b\uffff"),
    ],
)
def test_template_filter_refuses_a_value_that_its_file_format_cannot_represent(
    escape: str, value: bytes
):
    with pytest.raises(MountRefused, match=r"^secret pw ") as refused:
        render(f'A={{{{ secret "pw" | {escape} }}}}', b"c4n4ry" + value)
    assert "c4n4ry" not in refused.value.message


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e300, 1e300) | TEXT,
    lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner),
    max_leaves=4,
)


@given(field=JSON, other=JSON, is_ascii=st.booleans(), indent=st.sampled_from([None, 2]))
def test_template_field_filter_extracts_the_same_value_as_a_json_parser(
    field, other, is_ascii, indent
):
    value = json.dumps({"b": {"a": other}, "a": field}, ensure_ascii=is_ascii, indent=indent)
    found = try_render('{{ secret "pw" | field "a" }}', value.encode())
    if field is None:
        assert found is None
    else:
        assert (found.decode() if isinstance(field, str) else json.loads(found)) == field


@given(value=BYTES | st.binary(min_size=60))
def test_base64_filters_encode_without_line_breaks_and_decode_all_base64_variants(value):
    encoded = render('{{ secret "pw" | base64 }}', value)
    assert base64.b64decode(encoded, validate=True) == value
    for text in (encoded, base64.encodebytes(value), base64.urlsafe_b64encode(value).rstrip(b"=")):
        assert render('{{ secret "pw" | base64-decode }}', text) == value


@given(value=BYTES, escape=st.sampled_from([escape for escape in Escape if escape]))
def test_escape_filter_gives_the_same_result_alone_and_at_the_end_of_a_filter_chain(value, escape):
    text = ("a: " if escape == "yaml" else "a=") + '{{ secret "pw" | %s }}'
    packed = b'{"a": "%b"}' % base64.b64encode(value)
    found = try_render(text % f'field "a" | base64-decode | {escape}', packed)
    assert found == try_render(text % escape, value)
