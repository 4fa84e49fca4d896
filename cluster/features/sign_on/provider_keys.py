"""Caches the identity provider's discovery document and signing keys on a manager.

An ID token with an unknown key id triggers a fetch, and anybody can send such tokens. So fetches
are rate-limited, to protect the provider. They run one at a time in a thread, so that they do not
block the manager's other work.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from strongroom.cluster.features.sign_on.claims import IdToken
from strongroom.cluster.features.sign_on.provider import Provider, Web
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import ClusterError, PermissionDenied, Unavailable
from strongroom.cluster.store.records.cluster import SignOnRecord

if TYPE_CHECKING:
    from joserfc.jwk import KeySet

CACHE_TTL_S: Final = 3600.0
"""How long the identity provider's signing keys are cached.

A key that the provider withdraws may still be accepted for this long.
"""
PAUSE_S: Final = 10.0
"""The minimum interval between attempts to fetch the identity provider's signing keys."""


class _Document(msgspec.Struct, frozen=True):
    """An identity provider's JSON Web Key Set (RFC 7517)."""

    keys: Sequence[Mapping[str, object]]


class ProviderKeys:
    """Caches an identity provider's signing keys, and verifies ID tokens with them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._fetching = asyncio.Lock()
        self._cache_key = ("", "")
        """The issuer and CA certificates for which the cached data was fetched."""
        self._known: tuple[Provider, KeySet] | None = None
        self._failure = ""
        self._fetched_s = 0.0

    async def read(self, id_token: str, sign_on: SignOnRecord, key_digest: str) -> IdToken:
        """Verify and parse an ID token, refreshing the provider's signing keys if necessary.

        `key_digest` is the nonce to expect in the token: the digest of the operator's public key.

        Raises PermissionDenied if the token is invalid, and Unavailable if the keys cannot be
        fetched.
        """
        # joserfc takes memory, which managers without single sign-on do not need.
        from strongroom.cluster.features.sign_on.id_token import (
            CHECK_KEYS,
            UnknownKey,
            read_id_token,
        )

        cached = self._known
        for oldest_s in (CACHE_TTL_S, PAUSE_S):
            keys = await self.current(sign_on, oldest_s)
            try:
                return read_id_token(id_token, keys, sign_on, key_digest, self._clock.now_s())
            except UnknownKey:
                continue
        advice = CHECK_KEYS
        if self._known is cached:  # not fetched for this token, so the key may be newer
            advice = f"if it has just changed its keys, wait {PAUSE_S:g} s; otherwise {advice}"
        raise PermissionDenied(
            f"the ID token is signed by a key that the provider does not publish; {advice}"
        )

    async def current(self, sign_on: SignOnRecord, oldest_s: float = 0.0) -> KeySet:
        """Return the identity provider's signing keys.

        `oldest_s` is the age in seconds at which cached keys are fetched again. Raises Unavailable
        if they cannot be fetched.
        """
        return (await self._get(sign_on, oldest_s))[1]

    async def describe(self, sign_on: SignOnRecord) -> Provider:
        """Return the provider's discovery document. Raises Unavailable if the fetch fails."""
        return (await self._get(sign_on, CACHE_TTL_S))[0]

    async def _get(self, sign_on: SignOnRecord, oldest_s: float) -> tuple[Provider, KeySet]:
        cache_key = (sign_on.issuer, sign_on.authorities)
        async with self._fetching:
            age_s = self._clock.monotonic_s() - self._fetched_s
            if self._cache_key != cache_key or age_s >= (
                oldest_s if self._known else min(oldest_s, PAUSE_S)
            ):
                await self._fetch(cache_key)
            if self._known is None:
                raise Unavailable(self._failure)
            return self._known

    async def _fetch(self, cache_key: tuple[str, str]) -> None:
        known, failure = None, ""
        try:
            known = await asyncio.to_thread(_fetch_provider_and_keys, *cache_key, self._clock)
        except ClusterError as error:
            failure = error.message
        self._cache_key, self._known, self._failure = cache_key, known, failure
        self._fetched_s = self._clock.monotonic_s()


def _fetch_provider_and_keys(
    issuer: str, authorities: str, clock: Clock
) -> tuple[Provider, KeySet]:
    from strongroom.cluster.features.sign_on.id_token import read_keys  # as above

    web = Web(authorities, clock)
    provider = web.find(issuer)
    return provider, read_keys(web.get(provider.jwks_uri, _Document).keys)
