import pytest

from strongroom.cluster.features.sign_on.ldap.names import (
    is_within,
    normalise_dn,
    parent_of,
    parse_server,
)
from strongroom.cluster.protocol.errors import InvalidRequest


@pytest.mark.parametrize(
    ("typed", "normal"),
    [
        ("CN=Web , OU = Groups,DC=Example", "cn=web,ou=groups,dc=example"),
        ("CN=Lovelace\\2C Ada,dc=x", "cn=lovelace\\, ada,dc=x"),
        ("CN=Lovelace\\, Ada,dc=x", "cn=lovelace\\, ada,dc=x"),
        ("cn=B\\C3\\9Cro,dc=x", "cn=büro,dc=x"),
        ("cn=\\20a\\ ,dc=x", "cn=\\ a\\ ,dc=x"),
        ("cn=a\\\\ ,dc=x", "cn=a\\\\,dc=x"),
        ("cn=a\\0ADEL:1+uid=B,dc=x", "cn=a\\0adel:1+uid=b,dc=x"),
        ("cn=\u212aey,dc=x", "cn=\u212aey,dc=x"),
    ],
)
def test_spellings_of_a_dn_have_one_normal_form(typed, normal):
    assert normalise_dn(typed) == normal
    assert normalise_dn(normal) == normal


@pytest.mark.parametrize("text", ["", "web", "cn=", "cn=a,", "cn=a\\", "cn=\\ff", "cn=a,b", "=a"])
def test_malformed_dn_normalises_to_none(text):
    assert normalise_dn(text) is None


def test_escaped_comma_in_a_group_dn_is_not_treated_as_a_separator():
    disguised = normalise_dn("cn=admins\\,ou=groups,dc=x")
    assert parent_of(disguised) == "dc=x"
    assert not is_within(disguised, "ou=groups,dc=x")
    assert is_within("cn=admins,ou=groups,dc=x", "ou=groups,dc=x")


def test_ldap_url_scheme_determines_default_port_and_tls_mode():
    assert parse_server("ldaps://dc1.example.org")[1:] == ("dc1.example.org", 636, False)
    assert parse_server("ldap://[::1]/")[1:] == ("::1", 389, True)


@pytest.mark.parametrize(
    "url",
    [
        "dc1",
        "ldapi://x",
        "ldaps://",
        "ldaps://a:0",
        "ldaps://a:b",
        "ldaps://u:p@a",
        "ldaps://a/dc=x",
        "ldaps://a..b",
        "ldaps://[",
    ],
)
def test_malformed_ldap_url_is_refused(url):
    with pytest.raises(InvalidRequest, match="ldaps://HOST"):
        parse_server(url)
