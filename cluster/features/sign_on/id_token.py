"""Verifies OpenID Connect ID tokens. This module does no I/O.

A token's claims are used only after the provider's signature has been verified.

A person presents a token to get a certificate for their public key. The token's nonce is that key's
digest, so a stolen token is useless without the private key. Tokens from a login by device code may
lack this protection. Source: OpenID Connect Core 1.0 section 3.1.3.7, RFC 8725.
"""

import hashlib
import hmac
import json
import re
import warnings
from base64 import b64decode
from collections.abc import Mapping, Sequence
from typing import Final

from joserfc import jwt
from joserfc.errors import (
    ClaimError,
    ExpiredTokenError,
    InvalidKeyIdError,
    JoseError,
    SecurityWarning,
)
from joserfc.jwk import JWKRegistry, Key, KeySet
from joserfc.jws import JWSRegistry

from strongroom.cluster.features.sign_on.claims import IdToken
from strongroom.cluster.protocol.errors import PermissionDenied, Unavailable
from strongroom.cluster.store.records.cluster import SignOnRecord

ALGORITHMS: Final = (
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512",
    "EdDSA", "Ed25519",
)  # fmt: skip
"""The accepted signature algorithms.

MACs are excluded, because anybody who knows a MAC's secret can create tokens.
"""
LEEWAY_S: Final = 60
"""How far the clocks of provider and manager may differ."""
LONGEST_AGE_S: Final = 600
"""The maximum age of an ID token. Clients use a new token immediately, so the limit is short."""
_UNREADABLE: Final = (JoseError, ValueError, TypeError, KeyError, RecursionError, OverflowError)
"""The exceptions that joserfc raises for malformed keys and tokens."""
_ALGORITHM_NAME: Final = re.compile(r"none|dir|[A-Z][A-Za-z0-9+-]{1,19}")
"""Matches the JWT algorithm names that are safe to quote in an error message.

Anybody can send a token, and the error is written to the audit log, so arbitrary text from the
token must not be quoted.
"""
CHECK_KEYS: Final = "an admin compares the client's signing key there with those at its `jwks_uri`"
_CLOCKS: Final = "compare the clocks of this manager and of the provider"
_CLAIMS: Final = {
    "iss": "is of another provider; compare its issuer with `strongroom sign-on show`",
    "aud": "was issued for another client; compare the client id with `strongroom sign-on show`",
    "azp": "was issued for another client; compare the client id with `strongroom sign-on show`",
    "iat": f"is from the future; {_CLOCKS}",
    "nbf": f"is not valid yet; {_CLOCKS}",
}
"""Maps the name of an ID token claim to the error text used when that claim is invalid."""


class UnknownKey(Exception):  # noqa: N818  # the caller fetches the keys again
    """Raised if an ID token's signing key is not among the cached keys of the provider."""


def read_keys(described: Sequence[Mapping[str, object]]) -> KeySet:
    """Parse an identity provider's JSON Web Keys, skipping unsupported or malformed keys.

    Raises Unavailable if no usable key remains.
    """
    found: list[Key] = []
    for jwk in described:
        try:
            found.append(JWKRegistry.import_key(dict(jwk)))  # type: ignore[arg-type]  # of any kind
        except _UNREADABLE:
            continue
    if not found:
        raise Unavailable("the provider publishes no key that signs; see its `jwks_uri`")
    return KeySet(found)


def read_id_token(
    text: str, keys: KeySet, sign_on: SignOnRecord, key_digest: str, now_s: float
) -> IdToken:
    """Verify and parse the ID token in `text`.

    `keys` are the provider's signing keys. `key_digest` is the digest of the person's public key,
    which is expected as the token's nonce. Raises UnknownKey if the token's signing key is not in
    `keys`. Raises PermissionDenied if the token is invalid.
    """
    claims = signed_claims(text, keys)
    _check(claims, sign_on, now_s)
    issued_s = float(claims["iat"])  # type: ignore[arg-type]  # `_check` has seen a number
    if now_s - issued_s > LONGEST_AGE_S:
        raise _refused(f"is {(now_s - issued_s) / 60:.0f} minutes old; {_CLOCKS}")
    check_nonce(claims.get("nonce"), key_digest, device_codes=sign_on.device_codes)
    return IdToken(
        claims,
        hashlib.sha256(text.rpartition(".")[0].encode()).hexdigest(),
        issued_s + LONGEST_AGE_S + LEEWAY_S,
    )


def signed_claims(text: str, keys: KeySet) -> dict[str, object]:
    """Verify the signature of the JWT in `text` against `keys`, and return the JWT's claims."""
    _check_algorithm(text)
    registry = JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
    try:
        with warnings.catch_warnings(action="ignore", category=SecurityWarning):  # EdDSA's old name
            return jwt.decode(text, keys, registry=registry).claims
    except InvalidKeyIdError:
        raise UnknownKey from None
    except _UNREADABLE:
        raise _refused(f"is not signed by the provider; {CHECK_KEYS}") from None


def _check_algorithm(text: str) -> None:
    """Raise a helpful error if an ID token's signature algorithm is not accepted.

    This check only improves the error message. Signature verification would reject the token
    anyway.
    """
    # Not `urlsafe_b64decode`, which from Python 3.15 on warns of a `+` that anybody can send.
    header = text.partition(".")[0].replace("-", "+").replace("_", "/")
    try:
        name = json.loads(b64decode(header + "=="))["alg"]
    except _UNREADABLE:
        return
    if isinstance(name, str) and name not in ALGORITHMS and _ALGORITHM_NAME.fullmatch(name):
        raise _refused(
            f"uses the algorithm {name}, which is not accepted; an admin sets the client at the "
            f"provider to unencrypted ID tokens, signed with one of {', '.join(ALGORITHMS)}"
        )


def _check(claims: dict[str, object], sign_on: SignOnRecord, now_s: float) -> None:
    audience = claims.get("aud")
    rules = jwt.JWTClaimsRegistry(
        now=int(now_s),
        leeway=LEEWAY_S,
        iss={"essential": True, "value": sign_on.issuer},
        aud={"essential": True, "value": sign_on.client_id},
        azp={
            "essential": isinstance(audience, list) and len(audience) > 1,
            "value": sign_on.client_id,
        },
        sub={"essential": True},
        exp={"essential": True},
        iat={"essential": True},
    )
    try:
        rules.validate(claims)
    except ExpiredTokenError:
        raise _refused(f"has expired; {_CLOCKS}") from None
    except ClaimError as error:
        raise _refused(_CLAIMS.get(error.claim, _lacks(error.claim))) from None
    if not str(claims["sub"]).isprintable():
        raise _refused(_lacks("sub"))


def _lacks(claim: str) -> str:
    return f"has no valid {claim}; the provider does not follow OpenID Connect"


def check_nonce(nonce: object, key_digest: str, *, device_codes: bool) -> None:
    """Raise PermissionDenied unless an ID token's `nonce` equals `key_digest`.

    `key_digest` is the digest of the person's public key. A login by device code may produce a
    token without a nonce. So a missing nonce is accepted if `device_codes` allows such logins.
    """
    if nonce is None and device_codes:
        return
    if nonce is None:
        raise _refused(
            "is bound to no key, as after a device code; sign on in a browser, or let an admin "
            "allow it with `strongroom sign-on set --device-codes`"
        )
    if not isinstance(nonce, str) or not hmac.compare_digest(
        nonce.encode(errors="replace"), key_digest.encode()
    ):
        raise _refused("belongs to another key; the provider must return the nonce unchanged")


def _refused(why: str) -> PermissionDenied:
    return PermissionDenied(f"the ID token {why}")
