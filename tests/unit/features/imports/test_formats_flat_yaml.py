"""Tests that `secret import --from yaml` never alters a value."""

import json
import random

import pytest
import yaml

from tests.unit.features.imports.reading import read_refusal, read_values


@pytest.mark.parametrize("dump", [json.dumps, yaml.safe_dump])
def test_random_strings_are_read_exactly_from_flat_yaml_and_json(tmp_path, dump, seed):
    draw = random.Random(seed)
    pieces = [*"\n\r\t '\"\\#$&*!:-ä\U0001f511\u2028", " #", "null", "0123", "no"]
    values = {f"k{n}": "".join(draw.choices(pieces, k=draw.randint(0, 6))) for n in range(500)}
    assert read_values(tmp_path, dump(values), "yaml") == {k: v.encode() for k, v in values.items()}


def test_yaml_import_resolves_anchors_and_tags_and_reads_numbers_as_text(tmp_path):
    text = "---\na: &x s3\nb: *x\nc: !unsafe '{{'\nd: null\n---\ne: 1234567890123456789\nf: true\n"
    expected = [b"s3", b"s3", b"{{", b"", b"1234567890123456789", b"true"]
    assert list(read_values(tmp_path, text, "yaml").values()) == expected


@pytest.mark.parametrize(
    "value",
    ["0123", "1.10", "no", "12:30", "!c4n4ry x", "!!binary 1234", "[c4n4ry]", "{c4n4ry: x}"],
)
def test_yaml_value_of_ambiguous_type_is_an_error_only_if_selected_for_import(tmp_path, value):
    text = f"a: x\nb: {value}\n"
    message = read_refusal(tmp_path, text, "yaml")
    assert "line 2" in message
    assert "c4n4ry" not in message
    assert read_values(tmp_path, text, "yaml", "a") == {"a": b"x"}


@pytest.mark.parametrize("text", ["A=c4n4ry\nB=2\n", "kind: Secret\ndata: {a: c4n4ry}\n"])
def test_import_as_flat_yaml_refuses_dotenv_and_kubernetes_files(tmp_path, text):
    assert "c4n4ry" not in read_refusal(tmp_path, text, "yaml")
