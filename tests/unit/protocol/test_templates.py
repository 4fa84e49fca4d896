"""Tests the template parser: valid syntax, and where each escape format may be used."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.templates import (
    MAX_TEMPLATE_BYTES,
    Escape,
    Insert,
    names_in,
    parse,
)

SHELL, JSON, YAML = (b'{{ secret "pw" | %s }}' % name for name in (b"shell", b"json", b"yaml"))


def list_inserts(text: bytes) -> list[Insert]:
    return [part for part in parse(text) if isinstance(part, Insert)]


def test_template_is_parsed_into_literal_text_and_secret_references() -> None:
    text = b'a } \xff{{secret "pw"}}{{  secret\t"db.key"|url}}}}{{ "{{" }}.Node{{"{{"}}'
    found = (b"a } \xff", Insert("pw", Escape.NONE), Insert("db.key", Escape.URL), b"}}{{.Node{{")
    assert list_inserts(text) == [part for part in found if isinstance(part, Insert)]
    literal = b"".join(part for part in parse(text) if isinstance(part, bytes))
    assert literal == b"a } \xff}}{{.Node{{"
    assert names_in(parse(text + text)) == ("pw", "db.key")


def test_templates_support_the_same_escape_formats_for_configs_and_secrets() -> None:
    parts = parse(b'{{ config "ca.pem" | json }} {{secret "x"}} {{ config "x" }}')
    assert parts[1] == Insert("ca.pem", Escape.JSON, config=True)
    assert names_in(parts) == ("x",)
    assert names_in(parts, config=True) == ("ca.pem", "x")


@pytest.mark.threat("T-81")
@pytest.mark.parametrize(
    "action",
    [
        b"{{",
        b"{{ .Node.ID }}",
        b'{{ env "HOME" }}',
        b'{{ config "../x" }}',
        b'{{ config (config "x") }}',
        b'{{ configs "x" }}',
        b'{{ secret "../pw" }}',
        b'{{ secret "pw" | json | url }}',
        b'{{ secret "pw" | url | postgresql-password }}',
        b'{{ secret "pw" | postgresql-user }}',
        b'{{ secret "pw" | postgresql-user "a b" }}',
        b'{{ secret "pw" | postgresql-password | postgresql-password }}',
        b'{{ secret "pw" | field }}',
        b'{{ secret "pw" | field "" }}',
        b'{{ secret "pw" | field "a" "b" }}',
        b'{{ secret "pw" | field "a\\n" }}',
        b'{{ secret "pw" | base64 "a" }}',
        b'{{ secret "pw" | base64url }}',
        b'{{ secret "pw" | json | base64 }}',
        b'{{ secret "pw" | printf "%s" }}',
        b'{{ secret (secret "pw") }}',
        b'{{- secret "pw" -}}',
        b'{{ if secret "pw" }}x{{ end }}',
        b'{{ secret "pw"\n}}',
        b'{{ "{{ secret" }}',
    ],
)
def test_unsupported_template_directive_is_refused_with_line_number_and_syntax_help(action: bytes):
    with pytest.raises(InvalidRequest) as refused:
        parse(b'{{ secret "pw" }}\n\n' + action + b"\n")
    assert refused.value.message.startswith("line 3: ")
    assert '{{ secret "NAME" }}' in refused.value.message
    assert '{{ "{{" }}' in refused.value.message


@pytest.mark.parametrize(
    "text",
    [
        b'{"it\'s": "\\"", "a": ' + JSON + b', "b": [' + JSON + b"]}",
        b'name = "x"\npassword = ' + JSON,
        b"# don't\nexport A=" + SHELL + b" B='x'" + SHELL + b'"y"\n',
        b"URL=http://u:" + SHELL + b"@host/\n",
        b"user's: " + YAML + b"\ndog's: " + YAML + b"  # this one's\r\n",
        b"- " + YAML + b"\n- {a: " + YAML + b", b: [" + YAML + b"]}",
    ],
)
def test_template_may_insert_a_secret_where_shell_json_or_yaml_quoting_is_safe(text: bytes):
    assert len(list_inserts(text)) == text.count(b"{{")


@pytest.mark.threat("T-82")
@pytest.mark.parametrize(
    "text",
    [
        b'{"a":\n "x, ' + JSON + b', y"}',
        b"a = '\n" + JSON + b"'",
        b'X="\n$(' + SHELL + b')"',
        b"X='a\n" + SHELL,
        b"\n# " + SHELL,
        b"X=`\n" + SHELL + b"`",
        b"cat <<END\n" + SHELL + b"\nEND",
        b'a: "\n  b: ' + YAML + b'"',
        b"\nurl: http://" + YAML,
        b"\nurl: " + YAML + b"@host",
        b"\na: x " + YAML,
        b"\na: " + YAML + YAML,
    ],
)
def test_template_that_would_allow_shell_json_or_yaml_injection_is_refused(text: bytes) -> None:
    with pytest.raises(InvalidRequest, match=r"line 2: .*writes the value with quotes"):
        parse(text)


def test_oversized_template_is_refused() -> None:
    parse(bytes(MAX_TEMPLATE_BYTES))
    with pytest.raises(InvalidRequest, match="at most"):
        parse(bytes(MAX_TEMPLATE_BYTES + 1))


def build_template(escape: str, text: str) -> bytes:
    return text.replace("@", f'{{{{ secret "pw" | {escape} }}}}').encode()


@pytest.mark.parametrize(
    ("escape", "text"),
    [
        ("systemd", "# it's\nA=it's\n B = @ \r\nC='x\ny'\nD=@"),
        ("dotenv", "# it's\nA=it's\nexport b.c=@ # it's\r\nC='x\\'\ny'\nD=@"),
        ("properties", "a=@\nurl: jdbc:x?password=@&b=\\\\@ \\\n  @"),
        ("xml", "<?xml?><!-- it's <a --><a b=\"x@>\" c='@'>it's @&amp;@<![CDATA[<]]>@</a>"),
        ("toml", "# it's\na = '''it's\n'''\nb = @ # c\nc = [\n  @,\n  {d=@}]"),
    ],
)
def test_template_may_insert_an_escaped_secret_where_the_file_syntax_expects_a_value(
    escape: str, text: str
):
    assert len(list_inserts(build_template(escape, text))) == text.count("@")


MISPLACED_VARIABLES = ['\nA="@"', "\nA=x@", "\nA=@x", "\nA=@@", "\n# A=@", "A='\nB=@\n'", "\n@=1"]
MISPLACED = {
    "systemd": [*MISPLACED_VARIABLES, "\nexport A=@", "\nA=@ # c", "A=x\\\nB=@"],
    "dotenv": [*MISPLACED_VARIABLES, "\nA=@ # @", "A='\\'\nB=@\n'"],
    "properties": ["\na=C:\\@", "\na=\\u00@"],
    "xml": ["<![CDATA[\n@]]>", "<!-- >\n@ -->", "<?a\n@?>", "\n<a b=@/>", "\n<@/>", "\n<a>&@</a>"],
    "toml": ['\na = "x @ y"', "\na = ' @ '", 'a = """\nb = @\n"""', "a = '''\n@\n'''", "\n# @"],
}


@pytest.mark.threat("T-82")
@pytest.mark.parametrize(
    ("escape", "text"), [(escape, text) for escape, texts in MISPLACED.items() for text in texts]
)
def test_template_is_refused_if_an_escaped_secret_would_be_misparsed_at_its_position(
    escape: str, text: str
):
    with pytest.raises(InvalidRequest, match=f"line 2: `{escape}` "):
        parse(build_template(escape, text))
