"""An in-process test cluster whose users log in through a real LDAP server."""

from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.control.issuing import Issuer
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.sign_on.ldap.check import DirectoryDuty
from strongroom.cluster.features.sign_on.ldap.findings import directory_findings
from strongroom.cluster.features.sign_on.ldap.operations import DirectorySignOn
from strongroom.cluster.features.sign_on.operations import SignOn
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.tls import caller_from_der
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.protocol.errors import Unauthenticated
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.fakes.clock import ManualClock
from tests.harness.servers.directory import make_password
from tests.servers.manager.initialised_cluster import InitialisedCluster, initialise_cluster

ADMIN = Principal(None, "ada", Role.ADMIN)
ADDRESS = "192.0.2.7"


@dataclass
class DirectoryCluster:
    parts: InitialisedCluster
    server: Any

    def __post_init__(self) -> None:
        parts = self.parts
        requests, issuer = parts.cases.requests, Issuer(parts.clock, parts.entropy)
        self.sign_on = SignOn(requests, issuer)
        self.directory = DirectorySignOn(requests, issuer, self.sign_on)

    def context(self) -> RequestContext:
        return RequestContext(ADMIN, self.parts.entropy.id(), "")

    async def connect(self, **settings: Any) -> Any:
        result = await self.directory.set(self.context(), self.server.draft(**settings))
        return result.body

    async def login(self, name: str, password: str | None = None, address: str = ADDRESS) -> Any:
        secret = SecretBytes((make_password(name) if password is None else password).encode())
        return await self.directory.login(name, secret, make_csr(new_key()), address)

    async def look_up(self, name: str) -> Any:
        return await self.directory.test(ADMIN, name)

    async def add_team(self, name: str, group: str) -> None:
        change = TeamDraft(name=name, groups={group: "control"}, grants={f"team={name}": "control"})
        await Teams(self.parts.cases.requests).create(self.context(), change)

    async def run_check(self) -> list[str]:
        """Run the periodic check of LDAP accounts once, and return the warnings that `status`
        shows.
        """
        parts = self.parts
        holder = DutyHolder(parts.store, parts.clock, parts.cases.own, lambda w: w, frozenset)
        await DirectoryDuty(holder).check()
        return [finding["why"] for finding in directory_findings(parts.store.view, ADMIN)]

    def get_access(self, login: Any) -> set[str] | None:
        """Return the set of teams to which the certificate from `login` gives access.

        Returns {"admin"} for an admin, and None if the certificate is refused.
        """
        caller = caller_from_der(b64decode(login["certificate_chain"][0]))
        try:
            principal = principal_of(caller, self.parts.store.view)
        except Unauthenticated:
            return None
        return {"admin"} if principal.role is Role.ADMIN else {name for _, name in principal.grants}


@asynccontextmanager
async def start_cluster(server: Any, directory: Path, seed: int) -> AsyncIterator[DirectoryCluster]:
    async with initialise_cluster(directory, ManualClock(), seed) as parts:
        yield DirectoryCluster(parts, server)
