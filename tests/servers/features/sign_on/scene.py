"""A cluster with a real store, and its provider on loopback."""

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
    claims_of,
    id_token,
    signing_provider,
)
from tests.servers.manager.founded import Founded, founded_cluster

ADMIN = Principal(None, "ada", Role.ADMIN)


@dataclass
class Scene:
    """A cluster and its provider."""

    founded: Founded
    provider: SigningProvider

    @cached_property
    def sign_on(self) -> SignOn:
        founded = self.founded
        return SignOn(founded.cases.requests, Issuer(founded.clock, founded.entropy))

    async def send_token(self, token: str, csr: bytes, address: str, access_token: str = ""):
        body = Login(id_token=token, csr=csr, access_token=access_token)
        return await self.sign_on.logins.login(address, body)

    def context(self, principal: Principal = ADMIN) -> RequestContext:
        return RequestContext(principal, self.founded.entropy.id(), "")

    async def connect(self, **settings: Any) -> list[str]:
        result = await self.sign_on.set(self.context(), self.provider.record(**settings))
        return result.body["warnings"]

    def proof(self, name: str, **claims: Any) -> tuple[str, bytes]:
        """Return an ID token, and the request of the new key that it belongs to."""
        csr = make_csr(new_key())
        now_s = self.founded.clock.now_s()
        said = claims_of(name, Request.of(csr).digest, now_s, self.provider.issuer, **claims)
        return id_token(self.provider.signers[0], said), csr

    async def login(self, name: str, **claims: Any) -> dict[str, Any]:
        return dict(await self.send_token(*self.proof(name, **claims), "192.0.2.7"))

    async def move(self, **settings: Any) -> list[str]:
        """Connect the provider under a new issuer; return the warnings."""
        self.provider.issuer += "/new"
        return await self.connect(**settings)

    async def rewrite(self, operator: OperatorRecord) -> None:
        """Store an operator as it is."""

        def decide(view: View) -> Decision[dict[str, Any]]:
            return Decision([Replace(view.operators[operator.id], operator)], {})

        requests = self.founded.cases.requests
        await requests.admit(ADMIN, Action.OPERATOR_ADMIT, Resource("operator"), decide)

    def operator(self, name: str) -> OperatorRecord:
        return self.founded.store.view.operators.rows[name].record


@pytest.fixture
async def scene(tmp_path: Path, seed: int) -> AsyncIterator[Scene]:
    with signing_provider(tmp_path) as provider:
        async with founded_cluster(tmp_path, ManualClock(), seed) as founded:
            yield Scene(founded, provider)
