"""An in-process cluster with a real store, and an OpenID Connect provider on loopback."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.control.issuing import Issuer, Request
from strongroom.cluster.control.policy import Action, Principal, Resource, Role
from strongroom.cluster.control.requests import Decision, RequestContext
from strongroom.cluster.features.sign_on.operations import SignOn
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.sign_on import Login
from strongroom.cluster.store.records.members import OperatorRecord
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View
from tests.harness.fakes.clock import ManualClock
from tests.harness.servers.id_tokens import (
    SigningProvider,
    build_claims,
    sign_id_token,
    signing_provider,
)
from tests.servers.manager.initialised_cluster import InitialisedCluster, initialise_cluster

ADMIN = Principal(None, "ada", Role.ADMIN)


@dataclass
class ProviderCluster:
    """An in-process cluster and the OpenID Connect provider at which its users log in."""

    parts: InitialisedCluster
    provider: SigningProvider

    @cached_property
    def sign_on(self) -> SignOn:
        parts = self.parts
        return SignOn(parts.cases.requests, Issuer(parts.clock, parts.entropy))

    async def send_token(self, token: str, csr: bytes, address: str, access_token: str = ""):
        body = Login(id_token=token, csr=csr, access_token=access_token)
        return await self.sign_on.logins.login(address, body)

    def context(self, principal: Principal = ADMIN) -> RequestContext:
        return RequestContext(principal, self.parts.entropy.id(), "")

    async def connect(self, *, may_widen: bool = False, **settings: Any) -> list[str]:
        record = self.provider.record(**settings)
        result = await self.sign_on.set(self.context(), record, may_widen=may_widen)
        return result.body["warnings"]

    def issue_token(self, name: str, **claims: Any) -> tuple[str, bytes]:
        """Generate a key pair for the user `name`. Return what the user needs to log in: an OpenID
        Connect ID token that is bound to that key, and a certificate signing request for it.
        """
        csr = make_csr(new_key())
        now_s = self.parts.clock.now_s()
        all_claims = build_claims(
            name, Request.of(csr).digest, now_s, self.provider.issuer, **claims
        )
        return sign_id_token(self.provider.signers[0], all_claims), csr

    async def login(self, name: str, **claims: Any) -> dict[str, Any]:
        return dict(await self.send_token(*self.issue_token(name, **claims), "192.0.2.7"))

    async def change_issuer(self, **settings: Any) -> list[str]:
        """Change the identity provider's issuer URL, and configure the cluster to use the new URL.
        Return the warnings that the cluster gives about this change.
        """
        self.provider.issuer += "/new"
        return await self.connect(**settings)

    async def replace_operator(self, operator: OperatorRecord) -> None:
        """Overwrite an operator's record in the store, without validation."""

        def decide(view: View) -> Decision[dict[str, Any]]:
            return Decision([Replace(view.operators[operator.id], operator)], {})

        requests = self.parts.cases.requests
        await requests.admit(ADMIN, Action.OPERATOR_ADMIT, Resource("operator"), decide)

    def get_operator(self, name: str) -> OperatorRecord:
        return self.parts.store.view.operators.rows[name].record


@pytest.fixture
async def cluster(tmp_path: Path, seed: int) -> AsyncIterator[ProviderCluster]:
    with signing_provider(tmp_path) as provider:
        async with initialise_cluster(tmp_path, ManualClock(), seed) as parts:
            yield ProviderCluster(parts, provider)
