"""Tests the template filters for JSON fields and base64: results, errors and the size limit."""

import pytest

from strongroom.agent.mounts import rendering
from strongroom.cluster.protocol.errors import MountRefused
from tests.property.rendered_values import render


def apply_filters(filters, value):
    return render(f'{{{{ secret "pw" | {filters} }}}}', value)


@pytest.mark.parametrize(
    ("filters", "value", "expected"),
    [
        ('field "a"', rb'{"a": "x\n\u00e4\ud83d\udd11"}', "x\nä\U0001f511".encode()),
        ('field "a"', b'\xef\xbb\xbf{\r\n "a" : 5432 \r\n}\r\n', b"5432"),
        ('field "a"', b'{"a": 12345678901234567890123.10}', b"12345678901234567890123.10"),
        ('field "a"', b'{"a": false}', b"false"),
        ('field "a"', b'{"a": "null"}', b"null"),
        ('field "a"', b'{"a": [1, {}]}', b"[1, {}]"),
        ('field "a"', b'{"a": 1, "a": 2}', b"2"),
        ('field "a" | ini', b'{"a": ""}', b""),
        ('field "a" | json', b'{"a": 1}', b'"1"'),
        ('field "a.b"', b'{"a": {"b": 1}, "a.b": 2}', b"2"),
        ('field "a"|field "b"', b'{"a": {"b": 1}, "a.b": 2}', b"1"),
        ('field "ä | base64 }}"', '{"ä | base64 }}": 1}'.encode(), b"1"),
        ('base64-decode | field "a" | shell', b"eyJhIjoieCB5In0=\n", b"'x y'"),
        ("base64 | url", b"\xfb\xff", b"%2B%2F8%3D"),
        ("base64-decode", b"Zm9v\r\nYmE=\r\n", b"fooba"),
        ("base64-decode", b"-_8", b"\xfb\xff"),
    ],
)
def test_template_filters_apply_in_order_before_output_escaping(filters, value, expected):
    assert apply_filters(filters, value) == expected


NO_OBJECTS = [b"x", b'["a"]', b'{"a": 1} x', b'{"a": ["\xff"]}', rb'{"a": "\ud800"}']
REFUSED = {
    ('field "a"', 'has no JSON object where `field "a"` needs one'): [
        *NO_OBJECTS,
        b'{"a":' + b"[" * 400_000,
    ],
    ('field "a"', 'has no value for `field "a"`'): [b'{"A": 1}', b'{"a": null }'],
    ("base64-decode", "has no valid base64 where `base64-decode` needs it"): [
        *(b"Zm9vY", b"Zm9v!", b"two word", b"Zg==Zg==", b"Zm9v=Zm9v", b"\xffZm9")
    ],
    ("base64-decode | json", "is not UTF-8 text, which JSON needs"): [b"/w=="],
}


@pytest.mark.threat("T-192")
@pytest.mark.parametrize(("filters", "reason"), list(REFUSED))
def test_template_filter_error_includes_the_secret_name_but_not_its_value(filters, reason):
    for value in REFUSED[filters, reason]:
        with pytest.raises(MountRefused) as refused:
            apply_filters(filters, value)
        assert refused.value.message == f"secret pw {reason}"
        assert refused.value.__context__.__context__ is None


def test_template_error_for_a_dotted_field_name_explains_how_to_read_nested_json():
    with pytest.raises(MountRefused, match="repeat `field` for each level"):
        apply_filters('field "a.b"', b'{"a": {"b": 1}}')


def test_chained_base64_filters_stop_at_size_limit():
    with pytest.raises(MountRefused, match="its filters read more than"):
        apply_filters("|".join(["base64"] * 60), b"x")


@pytest.mark.control("T-192", without="agent/mounts/rendering.py::MAX_FILTERED_BYTES")
def test_template_is_refused_if_its_filters_read_too_much_data(monkeypatch):
    text, value = '{{ secret "pw" | field "a" }}' * 100, b'{"a": 1%b}' % (b" " * 100_000)
    with pytest.raises(MountRefused, match="its filters read more than"):
        render(text, value)
    monkeypatch.setattr(rendering, "MAX_FILTERED_BYTES", 2**60)
    assert render(text, value) == b"1" * 100
