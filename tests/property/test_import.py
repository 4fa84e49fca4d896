"""Values and names on their way from other tools' files, for all contents."""

import json
import string
from base64 import b64encode

import yaml
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.features.imports.encrypted import find_encryption
from strongroom.cluster.features.imports.formats import read_content
from strongroom.cluster.features.imports.importing import secret_name
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes

# Values that look encrypted are refused on purpose, and Hypothesis finds their marks in the source.
TEXTS = st.text(st.characters(exclude_characters="\0", exclude_categories=("Cs",))).filter(
    lambda text: find_encryption(text.encode()) is None
)
BYTES = st.binary(max_size=100).filter(lambda value: find_encryption(value) is None)
VARIABLES = st.from_regex(r"[A-Za-z_][A-Za-z0-9_]{0,40}", fullmatch=True)
ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "$": "\\$"})


def read(text: str, form: str) -> dict[str, bytes]:
    """Return the values in a file."""
    return {one.key: one.value.reveal() for one in read_content(SecretBytes(text.encode()), form)}


@given(st.dictionaries(VARIABLES, TEXTS, max_size=5))
def test_text_in_double_quotes_comes_back(values: dict[str, str]) -> None:
    text = "".join(f'{name}="{value.translate(ESCAPES)}" # c\n' for name, value in values.items())
    assert read(text, "env") == {name: value.encode() for name, value in values.items()}


@given(st.dictionaries(VARIABLES, BYTES, max_size=5))
def test_any_bytes_come_back_from_a_kubernetes_secret(values: dict[str, bytes]) -> None:
    data = {key: b64encode(value).decode() for key, value in values.items()}
    text = yaml.safe_dump({"kind": "Secret", "metadata": {"name": "web"}, "data": data})
    assert read(text, "kubernetes") == {f"web-{key}": value for key, value in values.items()}


@given(st.dictionaries(TEXTS, TEXTS, max_size=5), st.booleans())
def test_any_text_comes_back_from_vault(values: dict[str, str], ascii_only: bool) -> None:
    text = json.dumps({"data": {"data": values, "metadata": {}}}, ensure_ascii=ascii_only)
    assert read(text, "vault") == {key: value.encode() for key, value in values.items()}


@given(st.text(string.printable, max_size=80) | VARIABLES, st.sampled_from(["", "app-"]))
def test_a_mapped_name_is_valid_and_stays_when_mapped_again(key: str, prefix: str) -> None:
    try:
        name = secret_name(key, prefix)
    except InvalidName:
        return
    assert check_name(name) == name
    assert secret_name(name) in {name, name.removesuffix(".txt")}


@given(VARIABLES.filter(lambda name: name.strip("_")))
def test_every_variable_has_a_name(variable: str) -> None:
    assert secret_name(variable).replace("-", "_") == variable.lower().strip("_")
