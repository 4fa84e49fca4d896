"""Validating an ID token's signature and claims, and reading the user from it."""

import json
from base64 import urlsafe_b64encode
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from joserfc.errors import SecurityWarning
from joserfc.jwk import ECKey, Key, KeySet, OctKey, OKPKey, RSAKey

from strongroom.cluster.features.sign_on.claims import read_person
from strongroom.cluster.features.sign_on.id_token import (
    LEEWAY_S,
    LONGEST_AGE_S,
    UnknownKey,
    read_id_token,
    read_keys,
)
from strongroom.cluster.features.sign_on.identity import SignedOn
from strongroom.cluster.protocol.errors import PermissionDenied, Unavailable
from strongroom.cluster.protocol.ids import check_name
from tests.harness.servers.id_tokens import (
    build_claims,
    build_sign_on_record,
    generate_signer,
    sign_id_token,
)

NOW_S = 1_800_000_000.0
KEY_DIGEST = "a" * 64
"""The digest of the key that gets the certificate."""
SIGNER = generate_signer()
RSA = RSAKey.generate_key(2048, {"kid": "rsa"})
KEYS = KeySet([SIGNER])


def read_token(token: str, keys: KeySet = KEYS, now_s: float = NOW_S, **settings: Any) -> SignedOn:
    sign_on = build_sign_on_record(**settings)
    return read_person(read_id_token(token, keys, sign_on, KEY_DIGEST, now_s), sign_on)


def sign_token(**more: Any) -> str:
    return sign_id_token(SIGNER, build_claims("ada", KEY_DIGEST, NOW_S, **more))


def test_id_token_yields_subject_name_and_groups() -> None:
    who = read_token(sign_token(email="Ada.L@Example.org", groups=["web", "web", "", "\x1b[2J", 7]))
    assert who.person.subject == "subject-of-ada"
    assert who.name == "ada.l-example.org"
    assert who.groups == ("web",)
    assert read_token(sign_token(roles="web"), groups_claim="roles").groups == ("web",)
    assert read_token(sign_token(groups=None)).groups == ()
    assert read_token(sign_token(aud=["strongroom"])).name == "ada-example.org"
    assert (
        read_token(sign_token(aud=["other", "strongroom"], azp="strongroom")).name
        == "ada-example.org"
    )


@pytest.mark.threat("T-106")
@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "https://other.test"}, "another provider"),
        ({"iss": None}, "another provider"),
        ({"aud": "other"}, "another client"),
        ({"aud": None}, "another client"),
        ({"aud": ["strongroom", "other"]}, "another client"),
        ({"azp": "other"}, "another client"),
        ({"sub": None}, "no valid sub"),
        ({"sub": "\ud800"}, "no valid sub"),
        ({"exp": None}, "no valid exp"),
        ({"exp": int(NOW_S) - LEEWAY_S - 1}, "has expired"),
        ({"iat": None}, "from the future"),
        ({"iat": int(NOW_S) + LEEWAY_S + 1}, "from the future"),
        ({"iat": int(NOW_S) - LONGEST_AGE_S - 1}, "10 minutes old"),
        ({"nbf": int(NOW_S) + LEEWAY_S + 1}, "not valid yet"),
        ({"nonce": "b" * 64}, "another key"),
        ({"nonce": "\ud800"}, "another key"),
        ({"nonce": None}, "bound to no key"),
        ({"email": None}, "no claim email"),
        ({"email": "@@"}, "no claim email"),
        ({"email_verified": False}, "did not verify"),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, "too many"),
    ],
)
def test_id_token_with_an_invalid_claim_is_refused_with_the_reason(
    claims: dict[str, Any], reason: str
):
    with pytest.raises(PermissionDenied, match=reason) as refused:
        read_token(sign_token(**claims))
    assert "again" not in refused.value.message


@pytest.mark.parametrize(
    ("alg", "message"),
    [
        ("HS512", "algorithm HS512"),
        ("none", "algorithm none"),
        ("RSA-OAEP", "algorithm RSA-OAEP.*unencrypted"),
        ("any text", "not signed"),
        (["RS256"], "not signed"),
    ],
)
def test_error_for_a_refused_signature_algorithm_states_the_algorithm(alg, message):
    header = urlsafe_b64encode(json.dumps({"alg": alg}).encode()).rstrip(b"=").decode()
    with pytest.raises(PermissionDenied, match=message) as refused:
        read_token(f"{header}.{sign_token().partition('.')[2]}")
    assert "again" not in refused.value.message


@pytest.mark.threat("T-106")
def test_token_not_signed_by_provider_key_is_refused() -> None:
    claims = build_claims("ada", KEY_DIGEST, NOW_S)
    with pytest.raises(PermissionDenied, match="not signed"):
        read_token(sign_id_token(generate_signer(), claims))  # a key of the same name
    with pytest.raises(UnknownKey):
        read_token(sign_id_token(generate_signer("second"), claims))
    public = json.dumps(SIGNER.as_dict(private=False)).encode()
    for secret in (public, b"client secret that many know"):
        key = OctKey.import_key(secret, {"kid": "first"})
        for keys in (KEYS, KeySet([key])):
            with pytest.raises(PermissionDenied, match="algorithm HS256"):
                read_token(sign_id_token(key, claims, "HS256"), keys)
    header, payload, signature = sign_token().split(".")
    none = urlsafe_b64encode(b'{"alg":"none"}').rstrip(b"=").decode()
    for forged in (
        f"{none}.{payload}.",
        f"{header}.{none}.{signature}",
        f"{header}.{payload}.",
        "",
    ):
        with pytest.raises((PermissionDenied, UnknownKey)):
            read_token(forged)


@pytest.mark.parametrize(
    ("key", "alg"),
    [
        *((RSA, f"{kind}{bits}") for kind in ("RS", "PS") for bits in (256, 384, 512)),
        (ECKey.generate_key("P-384", {"kid": "ec"}), "ES384"),
        (ECKey.generate_key("P-521", {"kid": "ec"}), "ES512"),
        (OKPKey.generate_key("Ed25519", {"kid": "okp"}), "Ed25519"),
    ],
)
def test_rsa_ecdsa_and_ed25519_signatures_are_accepted(key: Key, alg: str) -> None:
    """An identity provider may also publish signing keys of types that Strongroom does not support.
    These keys must be skipped, or they would block ID tokens that are signed with a supported key.
    """
    published = [{"kty": "PQ", "kid": "new"}, {"kty": "EC", "crv": "P-1"}, key.as_dict(False)]
    token = sign_id_token(key, build_claims("ada", KEY_DIGEST, NOW_S), alg)
    assert read_token(token, read_keys(published)).name == "ada-example.org"
    with pytest.raises(Unavailable, match="no key"):
        read_keys(published[:2])


def test_deprecated_algorithm_name_eddsa_is_accepted() -> None:
    key = OKPKey.generate_key("Ed25519", {"kid": "okp"})
    claims = build_claims("ada", KEY_DIGEST, NOW_S)
    with pytest.warns(SecurityWarning):
        token = sign_id_token(key, claims, "EdDSA")
    assert read_token(token, KeySet([key])).name == "ada-example.org"


_ODD = st.sampled_from(
    [
        None, True, 0, -1, 2**80, 1e300, float("nan"), "", "a.b" * 40, "\ud800", "\u212a@x", [],
        ["a", None], ["strongroom", 1], [["x"]], {}, {"groups": 1},
    ]
)  # fmt: skip
_CLAIMS = ("iss", "aud", "azp", "sub", "iat", "exp", "nbf", "nonce", "email", "groups")


@given(st.dictionaries(st.sampled_from((*_CLAIMS, "email_verified", "_claim_names")), _ODD))
def test_arbitrary_claims_yield_valid_user_or_permission_denied(claims: dict[str, Any]) -> None:
    try:
        who = read_token(
            sign_id_token(SIGNER, {**build_claims("ada", KEY_DIGEST, NOW_S), **claims})
        )
    except PermissionDenied:
        return
    assert check_name(who.name) == who.name.lower()
    assert all(isinstance(group, str) and group.isprintable() for group in who.groups)
