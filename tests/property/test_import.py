"""Property tests of importing values and names from .env, Kubernetes and Vault files."""

import json
import string
from base64 import b64encode

import yaml
from hypothesis import assume, given
from hypothesis import strategies as st

from strongroom.cluster.features.imports.encrypted import find_encryption
from strongroom.cluster.features.imports.formats import read_content
from strongroom.cluster.features.imports.names import secret_name
from strongroom.cluster.protocol.errors import InvalidName, InvalidRequest
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes

# Values that look encrypted are refused on purpose, and Hypothesis finds their marks in the source.
TEXTS = st.text(st.characters(exclude_characters="\0", exclude_categories=("Cs",))).filter(
    lambda text: find_encryption(text.encode()) is None
)
BYTES = st.binary(max_size=100).filter(lambda value: find_encryption(value) is None)
VARIABLES = st.from_regex(r"[A-Za-z_][A-Za-z0-9_]{0,40}", fullmatch=True)
LINES = ["", "# c", "K{}=", "K{}=x", "K{}=x # c", "K{}='x'", 'K{}="x" # c']
ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "$": "\\$"})


def parse_values(text: str, form: str | None) -> dict[str, bytes]:
    """Parse `text` in the import format `form`, and return the values by key."""
    return {
        entry.key: entry.value.reveal() for entry in read_content(SecretBytes(text.encode()), form)
    }


@given(st.dictionaries(VARIABLES, TEXTS, max_size=5))
def test_double_quoted_env_value_is_imported_unchanged(values: dict[str, str]) -> None:
    text = "".join(f'{name}="{value.translate(ESCAPES)}" # c\n' for name, value in values.items())
    assert parse_values(text, "env") == {name: value.encode() for name, value in values.items()}


@given(st.dictionaries(VARIABLES, BYTES, max_size=5))
def test_kubernetes_secret_bytes_are_imported_unchanged(values: dict[str, bytes]) -> None:
    data = {key: b64encode(value).decode() for key, value in values.items()}
    text = yaml.safe_dump({"kind": "Secret", "metadata": {"name": "web"}, "data": data})
    assert parse_values(text, "kubernetes") == {
        f"web-{key}": value for key, value in values.items()
    }


@given(st.dictionaries(TEXTS, TEXTS, max_size=5), st.booleans())
def test_string_values_in_vault_json_are_imported_unchanged(
    values: dict[str, str], ascii_only: bool
):
    text = json.dumps({"data": {"data": values, "metadata": {}}}, ensure_ascii=ascii_only)
    assert parse_values(text, "vault") == {key: value.encode() for key, value in values.items()}


@given(st.dictionaries(TEXTS.filter(lambda key: len(key) < 50), TEXTS, max_size=5), st.booleans())
def test_flat_json_is_detected_and_imported_unchanged(values: dict[str, str], ascii_only: bool):
    assume(not ({"apiVersion", "kind"} <= values.keys() or {"data", "lease_id"} <= values.keys()))
    text = json.dumps(values, ensure_ascii=ascii_only)
    assert parse_values(text, None) == {key: value.encode() for key, value in values.items()}


@given(st.lists(st.tuples(st.sampled_from(LINES), st.sampled_from(["\n", "\r\n", "\r"]))))
def test_env_file_with_any_line_ends_gives_every_entry_or_is_refused(lines: list[tuple[str, str]]):
    text = "".join(line.format(number) + end for number, (line, end) in enumerate(lines))
    try:
        keys = parse_values(text, "env").keys()
    except InvalidRequest:
        assert any(end == "\r" for _, end in lines)
    else:
        assert keys == {f"K{number}" for number, (line, _) in enumerate(lines) if "=" in line}


@given(st.text(string.printable, max_size=80) | VARIABLES, st.sampled_from(["", "app-"]))
def test_secret_name_derived_from_an_imported_variable_name_is_valid(key: str, prefix: str):
    try:
        name = secret_name(key, prefix)
    except InvalidName:
        return
    assert check_name(name) == name
    assert secret_name(name) in {name, name.removesuffix(".txt")}


@given(VARIABLES.filter(lambda name: name.strip("_")))
def test_every_environment_variable_maps_to_a_secret_name(variable: str) -> None:
    assert secret_name(variable).replace("-", "_") == variable.lower().strip("_")
