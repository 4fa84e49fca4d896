"""Tests the file formats of `secret import`. `.env` values match `docker compose` 5.5.1."""

import io
import json
import os
import sys
import tracemalloc
from pathlib import Path

import pytest

from strongroom.cluster.features.imports.dotenv import read_dotenv
from strongroom.cluster.features.imports.formats import ENTRIES_LIMIT, FILE_LIMIT, read_entries
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.unit.features.imports.reading import read_refusal, read_values

MANIFEST = """\
# of the shop
---
apiVersion: v1
kind: Secret
metadata:
  name: web
data:
  password: Zmlyc3Q=
  tls.key: >
    Zmly
    c3Q=
stringData:
  user: shop
  password: 'second'
---
apiVersion: v1
kind: Service
metadata: {name: web}
---
kind: Secret
metadata: {name: db}
stringData: {empty: }
"""


def test_kubernetes_secrets_are_read_from_a_manifest(tmp_path: Path) -> None:
    assert read_values(tmp_path, MANIFEST) == {
        "web-password": b"second", "web-tls.key": b"first", "web-user": b"shop", "db-empty": b"",
    }  # fmt: skip


def test_kubernetes_secrets_are_read_as_kubectl_prints_them(tmp_path: Path) -> None:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}}
    listed = {"apiVersion": "v1", "items": [{**secret, "data": {"a": "AP8="}}], "kind": "List"}
    assert read_values(tmp_path, json.dumps(listed, indent=4)) == {"web-a": b"\x00\xff"}


def test_vault_kv_version_1_and_2_output_is_read(tmp_path: Path) -> None:
    fields = '{"password": "s\\u00e9cret", "port": 5432, "rate": 1.10, "tls": true, "old": null}'
    expected = {
        "password": "sécret".encode(), "port": b"5432", "rate": b"1.10", "tls": b"true", "old": b"",
    }  # fmt: skip
    assert read_values(tmp_path, f'{{"lease_id": "", "data": {fields}}}') == expected
    assert read_values(tmp_path, f'{{"data": {{"data": {fields}, "metadata": {{}}}}}}') == expected


def test_files_with_byte_order_mark_or_crlf_are_read(tmp_path: Path) -> None:
    encoding = "utf-8-sig"
    assert read_values(tmp_path, "A=é\r\nB='1'\r\n".encode(encoding)) == {
        "A": "é".encode(),
        "B": b"1",
    }
    assert len(read_values(tmp_path, MANIFEST.replace("\n", "\r\n").encode(encoding))) == 4
    assert read_values(tmp_path, '{\r\n"A": "1"\r\n}\r\n'.encode(encoding)) == {"A": b"1"}


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-32", "latin-1"])
def test_file_in_another_encoding_is_refused_by_its_name(tmp_path: Path, encoding: str) -> None:
    message = read_refusal(tmp_path, "A=é\n".encode(encoding))
    assert message.startswith("a file is not UTF-8 text; save it as UTF-8")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("# c\rA=new\r", 1),
        ("A=old\n# c\rA=new\n", 2),
        ("A=old\nB=1 # c\rA=new\n", 2),
        ("A=old\nB='1\n2' # c\r  A=new\n", 3),
        ("A=old\nB=\rA=new\n", 2),
        ("A=old\nB=1\r\rA=new\n", 2),
        ("A=old\nB='1'\rA=new\n", 2),
    ],
)
@pytest.mark.parametrize("keys", [(), ("A",)])
def test_lone_carriage_return_hides_no_dotenv_entry(tmp_path, text, line, keys) -> None:
    assert f"line {line} contains a carriage return" in read_refusal(tmp_path, text, None, *keys)


def test_carriage_return_that_hides_nothing_is_read_as_compose_reads_it() -> None:
    entries = list(read_dotenv("# c\r\r\nA='1\r2' # c\r\n\rB=\"1\r\n2\"\r\nC=3\r"))
    assert [entry.value.reveal() for entry in entries] == [b"1\r2", b"1\r\n2", b"3"]
    assert [bool(entry.ambiguity) for entry in entries] == [True, True, False]


@pytest.mark.parametrize("other", ["Db:Port", "kind", "apiVersion", "data"])
def test_flat_json_object_is_read_without_a_flag(tmp_path: Path, other: str) -> None:
    text = json.dumps({"password": "pa$$ #x", other: 5432, "old": None})
    assert read_values(tmp_path, text) == {"password": b"pa$$ #x", other: b"5432", "old": b""}


@pytest.mark.parametrize(
    ("content", "form", "reason"),
    [
        (b"A=\xe9", None, "not UTF-8"),
        (b"A=\0", None, "not UTF-8"),
        (b"A=1\n" * (FILE_LIMIT // 4 + 1), None, "more than 4 MiB"),
        ("".join(f"A{number}=1\n" for number in range(ENTRIES_LIMIT + 1)), None, "more than 1,000"),
        ('{"data": 1}', "vault", "contains no secret"),
        ('{"lease_id": "", "data": null}', None, "contains no secret"),
        ('[{"key": "a", "value": "c4n4ry"}]', None, "contains no secret"),
        ('{"a": "c4n4ry",\n"a": "c4n4ry"}', None, "line 2 is there twice"),
        ('{"data": {"a": ["b"]}}', None, "field 1 contains fields itself"),
        ('{"data": {"a": "\\ud800"}}', None, "field 1 is not valid text"),
        ('{\n"data": c4n4ry}', None, "line 2 is not valid JSON"),
        ("[" * 100_000, "vault", "not valid JSON"),
        ("[" * 100_000, "kubernetes", "not valid YAML"),
        ("kind: Secret\ndata: {a: 'c4n4ry", None, "not valid YAML"),
        ("kind: Secret\n---\nkind: secret\ndata: {a: c4n4ry}", None, "line 3 has values, but not"),
        ("kind: Secret\ndata: [c4n4ry]", None, "line 2 is not a mapping"),
        ("kind: Secret\ndata: {a: c4n4ry}", None, "line 2 is not base64"),
        ("kind: Secret\nstringData: {a: 1234}", None, "line 2 is not text"),
        ('{"A": "a", "RATE": 1.10}', None, "line 1, near column 20, is not text"),
        ("kind: Secret\nstringData:\n  a: b\n  a: c", None, "line 4 is there twice"),
    ],
)  # fmt: skip
def test_malformed_file_gets_an_error_that_does_not_quote_its_content(
    tmp_path: Path, content: str | bytes, form: str | None, reason: str
) -> None:
    message = read_refusal(tmp_path, content, form)
    assert reason in message
    assert "c4n4ry" not in message


def test_exponential_and_circular_yaml_aliases_are_not_expanded(tmp_path: Path) -> None:
    levels = [
        f"x{level}: &a{level} [{', '.join([f'*a{level - 1}'] * 9)}]\n" for level in range(1, 30)
    ]
    bomb = f"kind: Secret\nx0: &a0 [lol]\n{''.join(levels)}stringData: {{a: *a29}}"
    assert "is not text" in read_refusal(tmp_path, bomb)
    assert read_values(tmp_path, "kind: List\nitems: &a [{kind: List, items: *a}]") == {}


def test_folder_import_reads_exact_bytes_and_skips_hidden_files_and_folders(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "..data").mkdir()
    (tmp_path / "..data" / "key").write_bytes(b"\0\xff")
    (tmp_path / "key").symlink_to("..data/key")  # as Kubernetes and Strongroom mount them
    (tmp_path / "password.txt").write_bytes(b"first\n")
    (tmp_path / "more").mkdir()
    (tmp_path / ".pgpass").write_bytes(b"hidden")
    found = read_entries(str(tmp_path), None)
    assert [(entry.key, entry.value.reveal()) for entry in found] == [
        ("key", b"\0\xff"), ("password.txt", b"first\n"),
    ]  # fmt: skip
    warned = capsys.readouterr().err
    assert ".pgpass is hidden and left out; store the file as one value" in warned
    assert "more is a folder and left out" in warned


def test_folder_import_refuses_outside_symlinks_and_named_pipes(tmp_path: Path) -> None:
    (tmp_path / "own.key").write_text("the operator's")
    (tmp_path / "given").mkdir()
    (tmp_path / "given" / "logo").symlink_to("../own.key")
    with pytest.raises(InvalidRequest, match="logo is a link out of the folder"):
        read_entries(str(tmp_path / "given"), None)
    (tmp_path / "given" / "logo").unlink()
    os.mkfifo(tmp_path / "given" / "pipe")
    with pytest.raises(InvalidRequest, match="pipe is not a file"):
        read_entries(str(tmp_path / "given"), None)


def test_import_does_not_echo_an_unreadable_path_in_the_error_message(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"A=1")))
    assert [entry.key for entry in read_entries("-", None)] == ["A"]
    for typed in ("c4n4ry", "c4n4ry" * 1000, "c4n4ry\0"):
        with pytest.raises(InvalidRequest) as refused:
            read_entries(typed, None)
        assert "c4n4ry" not in refused.value.message


READ = {
    "A=b": "b",
    "A = b # c": "b",
    "A: b": "b",
    "\texport A=b": "b",
    "# c\n\n  A=b\r\n": "b",
    "A=": "",
    "A=\nB=1": "",
    "A=b#c": "b#c",
    "A=b\t#c": "b\t#c",
    "A=#c": "#c",
    "A=b 'c' \"d\"": "b 'c' \"d\"",
    "A=b\\nc": "b\\nc",
    "A=pa$$word": "pa$word",
    "A=$5 100$": "$5 100$",
    "A='pa$$word ${B} # c'": "pa$$word ${B} # c",
    "A='it\\'s'": "it's",
    "A='a\\\\b\\n'": "a\\\\b\\n",
    'A="b" # c': "b",
    'A="b"#c': "b",
    'A="two\nlines # here"\nB=1': "two\nlines # here",
    'A="\\n\\t\\"\\\\"': '\n\t"\\',
    'A="\\$B $$B"': "$B $B",
    'A="\\0101 \\012 \\x41 \\c \\q \\\'"': "A \\12 \\x41 \\c \\q \\'",
}


@pytest.mark.parametrize("text", READ)
def test_dotenv_value_is_parsed_as_docker_compose_parses_it(text: str) -> None:
    first = next(read_dotenv(text))
    assert first.key == "A"
    assert first.value.reveal().decode() == READ[text]


REFUSED = {
    "A=1\nB=$OTHER": "replaces the $ in line 2",
    'A=1\nB="${OTHER:-x}"': "replaces the $ in line 2",
    "A=1\nINHERITED": "line 2 is not NAME=VALUE",
    "A=1\nB=$C\nC=later": "line 2 by a variable that no earlier line defines",
    "A=1\nB=$PATH": "line 2 by a variable that no earlier line defines",
    "A=1\nB=${A:-${A}}": "line 2 by a variable in a form that is not read here",
    "A=\nB=${A:?needed}": "line 2 by a variable",
    "A=1\nADMIN=   # choose one": "takes the comment in line 2 for the value",
    "A=1\rB=2\r": "line 1 contains a carriage return",
    "A=" + "c2Vj" * 16 + "\ncmV0cmU=": "line 2 looks like the end of a value",
    "c2VjcmV0cmU=\n": "line 1 looks like the end of a value",
    "A=1\nB C=3": "line 2 is not NAME=VALUE",
    "A='\n\n'\nB=\"open": "line 4 has no closing quote",
    "A=1\nB='c'd": "line 2 has no closing quote, or text after it",
    "A=1\nB=-----BEGIN " + "PRIVATE KEY-----\nMIIEvQ\n": "the key in line 2",
    "A=c2Vjcm\nV0cw==": "line 2 looks like the end of a value",
}


@pytest.mark.threat("T-109")
@pytest.mark.parametrize("text", REFUSED)
def test_ambiguous_or_environment_dependent_dotenv_line_is_refused(text: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        list(read_dotenv(text))
    assert REFUSED[text] in refused.value.message


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("services:\n  db:\n    image: postgres:17\n", 1),
        ("# of the shop\nname: shop\nservices: # all\r\n\r\n  # the first\r\n  db: {}\r\n", 3),
        ("port: 1\nhosts:\n- a\n", 2),
        ("key: |-\n  first: line\n", 1),
        ("x-image: &image\n  image: ${IMAGE}\n", 1),
    ],
)
def test_nested_yaml_is_not_parsed_as_dotenv(tmp_path: Path, text: str, line: int) -> None:
    message = read_refusal(tmp_path, text)
    assert f"line {line} begins a block of YAML" in message
    assert "strongroom secret create NAME FILE" in message


def test_dotenv_lines_with_colons_are_read_despite_indentation(tmp_path: Path) -> None:
    text = "  A: b\n  EMPTY:\n  B: 1\nC=\n  D: 'x:\n  y: z'\nE:\n  # the end\n"
    expected = {"A": b"b", "EMPTY": b"", "B": b"1", "C": b"", "D": b"x:\n  y: z", "E": b""}
    assert read_values(tmp_path, text) == expected


def test_dotenv_line_numbers_account_for_multiline_quotes_and_comments() -> None:
    text = "# c\nA='1\n2\n3'\n\n# d\nB=1\nC=2"
    assert [entry.where for entry in read_dotenv(text)] == ["line 2", "line 7", "line 8"]


def test_dotenv_variables_defined_on_earlier_lines_are_expanded(tmp_path: Path) -> None:
    text = "A='$x'\nE=\n2B=\"${A}-$A \\$A\"\nC=${E:-d}${E-d}${A:+o}${E:+o}${A:?m}\nD='${A}'"
    assert read_values(tmp_path, text) == {
        "A": b"$x", "E": b"", "2B": b"$x-$x $A", "C": b"do$x", "D": b"${A}",
    }  # fmt: skip
    assert read_values(tmp_path, "A=1\nA=${A}2\nB=$A\nA=3", None, "B") == {"B": b"12"}


@pytest.mark.parametrize(
    "other",
    [
        "B=$UNKNOWN", "INHERITED", "B='c'd", "B='open", "B=  # choose", "\nno assignment", "B:c",
        "B=-----BEGIN KEY-----\nMIIEvQ+/\nV0cw==\n-----END KEY-----", "B=encrypted:BDqDBibm4wsY",
        "B=1\n" * (ENTRIES_LIMIT + 1),
    ],
)  # fmt: skip
def test_invalid_dotenv_line_is_ignored_if_its_key_is_not_selected(
    tmp_path: Path, other: str
) -> None:
    text = f"A=1\n{other}\nZ=2\n"
    assert read_values(tmp_path, text, None, "A", "Z") == {"A": b"1", "Z": b"2"}
    assert read_refusal(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("B=$UNKNOWN\nA=x$B", "replaces the $ in line 1"),
        ("B=1\nB\nA=x$B", "line 2 is not NAME=VALUE"),
        ("B=encrypted:BDqDBibm4wsY\nA=x$B", "line 1 is encrypted by dotenvx"),
        ("A=first half\nsecond half", "line 2 is not NAME=VALUE"),
        ("A=c2Vjcm\nV0cw==", "line 2 looks like the end of a value"),
        ('A=old\nB="open\nA="new"', "line 2 has no closing quote"),
    ],
)
def test_import_fails_if_a_requested_dotenv_key_depends_on_an_invalid_line(
    tmp_path: Path, text: str, reason: str
) -> None:
    assert reason in read_refusal(tmp_path, text, None, "A")


def test_invalid_fields_and_files_are_ignored_unless_selected_for_import(tmp_path: Path) -> None:
    vault = '{"data": {"data": {"token": "first", "hosts": ["a"]}, "metadata": {}}}'
    assert read_values(tmp_path, vault, None, "token") == {"token": b"first"}
    manifest = "kind: Secret\ndata: {a: MQ==, b: '!', c: 1, c: 2}"
    assert read_values(tmp_path, manifest, None, "a") == {"a": b"1"}
    (tmp_path / ".hidden").write_text("1")
    os.mkfifo(tmp_path / "pipe")
    assert [entry.key for entry in read_entries(str(tmp_path), None, [".hidden"])] == [".hidden"]


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        (".pgpass", "db.example:5432:*:web:c4n4ry\n", "as in .pgpass"),
        (".pgpass", "*:*:*:*:c4n4ry\n", "is not NAME=VALUE"),
        (".htpasswd", "web:{SHA}c4n4ry=\n", "fields with colons"),
        (".git-credentials", "https://web:c4n4ry@git.example\n", "fields with colons"),
        (".netrc", "machine example login web password c4n4ry\n", "is not NAME=VALUE"),
        ("credentials", "[default]\npassword = c4n4ry\n", "begins a section"),
        ("app.properties", "password=c4n4ry\\\\\n", "is Java properties"),
        ("app.yml", "password: c4n4ry$$\n", "is YAML"),
        ("key.json", '{"web": {"key": "c4n4ry"}}', "a list or a mapping"),
        ("key.der", "c4n4ry\0", "not UTF-8"),
    ],
)
def test_error_for_an_unsupported_file_format_suggests_secret_create(
    tmp_path: Path, name: str, content: str, cause: str
) -> None:
    (tmp_path / name).write_text(content)
    with pytest.raises(InvalidRequest, match="strongroom secret create NAME FILE") as refused:
        read_entries(str(tmp_path / name), None)
    assert cause in refused.value.message
    assert "c4n4ry" not in refused.value.message


def test_from_env_flag_overrides_the_format_implied_by_the_file_name(tmp_path: Path) -> None:
    (tmp_path / "app.properties").write_text("password=1")
    assert [entry.key for entry in read_entries(str(tmp_path / "app.properties"), "env")] == [
        "password"
    ]


WEB = {"metadata": {"name": "web"}, "stringData": {"a": "\U0001f511\x85 /"}}
SECRET = {"apiVersion": "v1", "kind": "Secret", **WEB}


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(SECRET),
        json.dumps(SECRET, ensure_ascii=False, indent="\t"),
        json.dumps({"kind": "SecretList", "apiVersion": "v1", "items": [WEB]}),
        json.dumps({"kind": "List", "items": [{"kind": "List", "items": [SECRET]}]}),
        json.dumps([SECRET]),
        json.dumps({"apiVersion": "v1", "kind": "Service"}) + json.dumps(SECRET),
        'metadata: {name: web}\nkind: Secret\nx: &x {a: "\\U0001f511\\N /"}\nstringData: {<<: *x}',
        '{"data": {"apiVersion": null, "web-a": "\\ud83d\\udd11\\u0085 \\/"}}',
    ],
)
def test_each_output_shape_of_kubectl_and_vault_is_read(tmp_path: Path, text: str) -> None:
    values = {key: value for key, value in read_values(tmp_path, text).items() if value}
    assert values == {"web-a": "\U0001f511\x85 /".encode()}


def test_line_numbers_continue_across_json_documents_in_one_file(tmp_path: Path) -> None:
    (tmp_path / "all").write_text(f"{json.dumps(SECRET, indent=1)}\n" * 2)
    assert [entry.where for entry in read_entries(str(tmp_path / "all"), None)] == [
        "line 8",
        "line 18",
    ]


BOMBS = {
    "aliases of a value": f"kind: Secret\nx: &a {'A' * 400_000}\nstringData:\n"
    + "".join(f"  k{n}: *a\n" for n in range(999)),
    "merges": f"kind: Secret\nx: &s [{'a,' * 5000}]\nstringData: &a {{{'<<: *s,' * 5000}}}",
    "doubling variables": "A0=xx\n" + "".join(f"A{n + 1}=$A{n}$A{n}\n" for n in range(99)),
    "copies of a variable": f"A={'x' * 400_000}\n" + "".join(f"B{n}=$A\n" for n in range(999)),
}


@pytest.mark.threat("T-109")
@pytest.mark.parametrize("bomb", BOMBS)
def test_alias_or_variable_bomb_is_refused_within_bounded_memory(tmp_path: Path, bomb: str) -> None:
    tracemalloc.start()
    try:
        assert "expand to" in read_refusal(tmp_path, BOMBS[bomb])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 64 * 1024**2


def test_kubernetes_manifest_with_too_many_fields_is_refused_before_loading(tmp_path: Path) -> None:
    assert "more than 400,000 fields" in read_refusal(
        tmp_path, f"kind: Secret\nx: [{'a,' * 400_000}]"
    )
