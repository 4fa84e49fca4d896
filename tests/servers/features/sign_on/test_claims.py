"""Reading a user's name, groups and domain from an ID token's claims and from userinfo."""

import pytest

from strongroom.cluster.features.sign_on.claims import (
    IdToken,
    find_claim,
    read_person,
    with_userinfo,
)
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.servers.id_tokens import build_sign_on_record

GOOGLE = "https://accounts.google.com"


def read_claims(own, userinfo=None, **settings):
    token = IdToken({"sub": "1", **own}, "", 0.0)
    if userinfo is not None:
        token = with_userinfo(token, {"sub": "1", **userinfo})
    return read_person(token, build_sign_on_record(**settings))


def test_claim_path_finds_nested_claims_and_names_with_dots():
    claims = {"https://x.org/g": 1, "a": {"b.c": {"d": 2}, "e": [3]}, "a.e": 4}
    paths = ("https://x.org/g", "a.b.c.d", "a.e", "a.b", "a.e.0")
    assert [find_claim(claims, path) for path in paths] == [1, 2, 4, None, None]


def test_userinfo_response_adds_claims_but_never_overrides_those_of_the_id_token():
    who = read_claims({"email": "a@x.org", "groups": None}, {"email": "b@x.org", "groups": ["web"]})
    assert who.claim.value == "a@x.org"
    assert who.groups == ("web",)
    with pytest.raises(PermissionDenied, match="another person"):
        read_claims({"email": "a@x.org"}, {"sub": "2"})
    with pytest.raises(PermissionDenied, match="did not verify"):
        read_claims({"email": "a@x.org"}, {"email": "a@x.org", "email_verified": False})


@pytest.mark.parametrize(
    ("own", "userinfo", "is_verified"),
    [
        ({"email": "a@X.org", "email_verified": True}, None, True),
        ({"email": "a@x.org"}, {"email": "a@x.org", "email_verified": "true"}, True),
        ({"email": "a@x.org"}, None, False),
        ({"email": "a@x.org"}, {"email": "b@x.org", "email_verified": True}, False),
        ({"email_verified": True}, {"email": "a@x.org"}, False),
    ],
)
def test_id_token_and_userinfo_response_cannot_verify_each_others_email_address(
    own, userinfo, is_verified
):
    who = read_claims(own, userinfo)
    assert who.claim.verified == is_verified
    assert who.domain == ("x.org" if is_verified else "")


def test_email_verified_claim_does_not_make_a_nickname_count_as_verified():
    claims = {"nick": "a@x.org", "email": "b@y.org", "email_verified": True}
    who = read_claims(claims, name_claim="nick")
    assert who.claim.verified is False
    assert who.domain == "y.org"


def test_google_account_without_hosted_domain_claim_has_no_domain():
    claims = {"email": "a@x.org", "email_verified": True}
    assert read_claims(claims, issuer=GOOGLE).domain == ""
    assert read_claims({**claims, "hd": "x.org"}, issuer=GOOGLE).domain == "x.org"
