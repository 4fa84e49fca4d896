"""Tests which imported values count as another tool's placeholder, and which only get a warning."""

import json
import random
import string

import pytest

from strongroom.cluster.features.imports.formats import is_doubtful, read_content
from strongroom.cluster.features.imports.placeholders import explain_placeholder, is_placeholder
from strongroom.cluster.protocol.secret_bytes import SecretBytes

EVERYWHERE = [
    "op://shop/c4n4ry/password", "$(cat c4n4ry)", "x-$(openssl rand -hex 32)", "`cat c4n4ry`",
    "{{ c4n4ry }}", "{{c4n4ry}}", "pg://app:{{.Values.c4n4ry}}@db", "<%= c4n4ry %>", "null", "~",
    "ref+vault://c4n4ry", "vault:secret/data/c4n4ry#key", "<path:c4n4ry#key>", "%env(C4N4RY)%",
]  # fmt: skip
VARIABLES = [
    "${C4N4RY}", "$DB_PASSWORD", "pg://app:${C4N4RY}@db", "${C4N4RY:-x}", "${db.password}",
    "${{ secrets.C4N4RY }}",
]  # fmt: skip
PASSWORDS = [
    "pa$word", "pa$$word", "x${y", "a${b}c", "7${Q}x", "a{{b}}c", "{x}{y}", "a$(b)c", "$(x9",
    "$2b$12$R9h/cIPz0gi.URNNX3kh2O", "$argon2id$v=19$m=65536", "$ecret", "nullable", "~x", "*x",
    '{"a":{"b":1}}', "#!/bin/sh\necho $(id -u)", "{{ define x }}\ny\n", "}}{{",
]  # fmt: skip
SECRET = "kind: Secret\nstringData:\n  "


def read_last(text, form=None):
    *_, entry = read_content(SecretBytes(text.encode()), form)
    return entry


@pytest.mark.parametrize("value", EVERYWHERE + VARIABLES)
def test_placeholder_in_yaml_is_recognised_unless_it_is_marked_as_text(value):
    for start, form in (("", "yaml"), (SECRET, None)):
        assert read_last(f'{start}a: "{value}"', form).is_placeholder
        assert read_last(f"{start}a: |\n    {value}\n", form).is_placeholder
        quoted = read_last(f"{start}a: '{value}'", form)
        assert (quoted.is_placeholder, is_doubtful(quoted)) == (False, False)
    assert not read_last(f'a: !unsafe "{value}"', "yaml").is_placeholder


@pytest.mark.parametrize("value", EVERYWHERE)
def test_placeholder_in_dotenv_is_recognised_unless_it_has_single_quotes(value):
    for use in ("", "\nURL=pg://app:${A}@db"):
        assert read_last(f"A={value}{use}").is_placeholder
        assert read_last(f'A="{value}"{use}').is_placeholder
        assert not read_last(f"A='{value}'{use}").is_placeholder
    assert not is_doubtful(read_last(f"A='{value}'"))


@pytest.mark.parametrize(
    "text", ["A: &db x", "A: *db", "A: !unsafe x", "A: [x]", "B=\nA=${B:-op://x}", "A=$${NAME}"]
)
def test_syntax_that_dotenv_leaves_in_a_value_is_a_placeholder(text):
    assert read_last(text).is_placeholder


@pytest.mark.parametrize(
    "text", ["A=*x", "A=!x", 'A: "&x"', "A=x # note", "NAME=x\nA=${NAME}", "NAME=x\nA=$NAME"]
)
def test_ordinary_dotenv_value_gets_neither_an_error_nor_a_warning(text):
    entry = read_last(text)
    assert (entry.is_placeholder, is_doubtful(entry)) == (False, False)


def test_null_in_yaml_is_empty_and_no_placeholder():
    assert not read_last("a: null", "yaml").is_placeholder


@pytest.mark.parametrize("value", PASSWORDS)
def test_password_or_script_with_dollars_and_braces_is_no_placeholder(value):
    quoted = json.dumps(value)
    for entry in (read_last(f"a: {quoted}", "yaml"), read_last(f"A={quoted.replace('$', '$$')}")):
        assert entry.value.reveal() == value.encode()
        assert not entry.is_placeholder


def test_random_passwords_are_no_placeholders():
    draw = random.Random(0)
    signs = (string.ascii_letters + string.digits + string.punctuation).encode()
    assert not any(is_placeholder(bytes(draw.choices(signs, k=24))) for _ in range(50_000))


@pytest.mark.parametrize(
    "text",
    [
        'A="{{ name }}\nmore"',
        "A=tiger #7 lily",
        r"A=-----BEGIN X-----\nQQ\n-----END X-----",
        "A=\"'tiger'\"",
    ],
)
def test_other_doubtful_value_is_not_refused_but_gets_a_warning(text):
    entry = read_last(text)
    assert (entry.is_placeholder, is_doubtful(entry)) == (False, True)


def test_error_is_the_same_for_every_form_and_so_reveals_nothing_of_the_value():
    (message,) = {explain_placeholder(read_last(f"A={value}")) for value in EVERYWHERE}
    assert message.startswith("A ")
