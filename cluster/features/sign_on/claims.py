"""Extracts a person's identity from a verified ID token and from userinfo claims. Pure.

Source: OpenID Connect Core 1.0 sections 3.1.3.8, 5.1 and 5.3.2.
"""

import hashlib
import hmac
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Final, NamedTuple

from strongroom.cluster.features.sign_on.identity import SignedOn
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.members import NameClaim, Person

type Claims = Mapping[str, object]
_GOOGLE: Final = "https://accounts.google.com"
_HASHES: Final = ("sha256", "sha384", "sha512")
"""The hash functions that may have produced an ID token's `at_hash` claim.

The token's signature algorithm determines which function the provider uses.
"""


class IdToken(NamedTuple):
    """An ID token whose signature, issuer, audience, age and nonce have been verified."""

    claims: Claims
    digest: str
    """The hex SHA-256 of the token without its signature, used to detect a replayed token.

    One signature can be encoded in several ways. If the digest covered it, an attacker could make a
    used token look new.
    """
    until_s: float
    """The Unix time after which all managers reject the ID token, allowing for clock skew."""


def find_claim(claims: Claims, path: str) -> object:
    """Return the claim at a dotted path such as `realm_access.roles`, or None.

    A claim whose own name contains dots is found too.
    """
    if path in claims:
        return claims[path]
    for dot in (index for index, character in enumerate(path) if character == "."):
        inner = claims.get(path[:dot])
        if isinstance(inner, dict) and (found := find_claim(inner, path[dot + 1 :])) is not None:
            return found
    return None


def lacks_claims(token: IdToken, sign_on: SignOnRecord) -> bool:
    """Return whether the ID token lacks a claim that sign-on needs, such as the groups.

    The provider's userinfo endpoint may be able to supply the missing claims.
    """
    wanted = [sign_on.name_claim, sign_on.groups_claim]
    if sign_on.name_claim == "email" or sign_on.required_domains:
        wanted += ["email", "email_verified"]
    return any(find_claim(token.claims, path) is None for path in wanted)


def is_issued_with(token: IdToken, access_token: str) -> bool:
    """Return False if the ID token shows that it was not issued with `access_token`.

    The ID token's optional `at_hash` claim is a hash of its access token. Without that claim, the
    result is True.

    The access token is used to fetch further claims. An attacker could forge those claims by
    substituting an access token from their own OAuth client.
    """
    stated = token.claims.get("at_hash")
    if stated is None:
        return True
    digests = (hashlib.new(name, access_token.encode()).digest() for name in _HASHES)
    halves = (urlsafe_b64encode(digest[: len(digest) // 2]).rstrip(b"=") for digest in digests)
    given = str(stated).encode(errors="replace").rstrip(b"=")
    return any(hmac.compare_digest(half, given) for half in halves)


def with_userinfo(token: IdToken, userinfo: Claims) -> IdToken:
    """Return a copy of the ID token with its missing claims filled in from `userinfo`.

    Raises PermissionDenied if `userinfo` describes a different person.
    """
    if userinfo.get("sub") != token.claims["sub"]:
        raise PermissionDenied(
            "the provider's userinfo is about another person than the ID token; have the provider "
            "send the same sub in both"
        )
    own = {name: value for name, value in token.claims.items() if value is not None}
    claims = {**userinfo, **own}
    # `email_verified` speaks only of the address that came with it.
    verdicts = (
        source.get("email_verified") for source in (own, userinfo) if _same_email(source, claims)
    )
    claims["email_verified"] = next((verdict for verdict in verdicts if verdict is not None), None)
    return token._replace(claims=claims)


def _same_email(claims: Claims, other: Claims) -> bool:
    return claims.get("email") == other.get("email")


def read_person(token: IdToken, sign_on: SignOnRecord) -> SignedOn:
    """Extract a person's id, name, groups and email domain from an ID token.

    `sign_on` says which claims to read. Raises PermissionDenied if the claims are unusable.
    """
    claims = token.claims
    return SignedOn(
        Person(issuer=sign_on.issuer, subject=str(claims["sub"])),
        _read_name(claims, sign_on),
        _read_groups(claims, sign_on.groups_claim),
        token.digest,
        token.until_s,
        _read_domain(claims, sign_on.issuer),
    )


def _has_verified_email(claims: Claims) -> bool:
    return claims.get("email_verified") in (True, "true")


def _read_name(claims: Claims, sign_on: SignOnRecord) -> NameClaim:
    path = sign_on.name_claim
    stated = find_claim(claims, path)
    if not isinstance(stated, str) or not _is_name(stated):
        raise PermissionDenied(
            f"the provider sends no claim {path} with a name; have it send that claim, or choose "
            "another claim or scope with `strongroom sign-on set --name-claim` or `--scope`"
        )
    is_verified = path == "email" and _has_verified_email(claims)
    if path == "email" and not is_verified and claims.get("email_verified") is not None:
        raise PermissionDenied(
            "you have an email address that the provider did not verify; verify it there"
        )
    account = claims.get("oid")  # Entra ID's subjects differ by client, and this does not
    return NameClaim(
        value=stated,
        verified=is_verified,
        client_id=sign_on.client_id,
        account=account if isinstance(account, str) and account.isprintable() else "",
    )


def _is_name(text: str) -> bool:
    has_surrogates = text.encode(errors="replace").decode() != text
    return any(character.isalnum() for character in text) and not has_surrogates


def _read_domain(claims: Claims, issuer: str) -> str:
    email = claims.get("email")
    if not isinstance(email, str) or "@" not in email or not _has_verified_email(claims):
        return ""
    # A private Google account can have a verified address in a company's domain, and outlives the
    # employment. Only the company's own accounts have `hd`.
    if issuer == _GOOGLE and not claims.get("hd"):
        return ""
    domain = email.rpartition("@")[2]
    return domain.lower() if domain.isascii() else ""


def _read_groups(claims: Claims, path: str) -> tuple[str, ...]:
    stated = find_claim(claims, path)
    elsewhere = claims.get("_claim_names")
    if stated is None and isinstance(elsewhere, dict) and path in elsewhere:
        raise PermissionDenied(
            "the ID token leaves out the groups, because there are too many; have the provider "
            "send only those that are assigned to this client"
        )
    listed = [stated] if isinstance(stated, str) else stated
    if not isinstance(listed, list):
        return ()
    return tuple(
        dict.fromkeys(
            group for group in listed if group and isinstance(group, str) and group.isprintable()
        )
    )
