"""Compares `sign-on test`, the periodic check, a login, and a bind of OpenLDAP's own client."""

from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from strongroom.cluster.features.sign_on.ldap.states import reasons
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.servers.directory import password_of
from tests.servers.features.sign_on.ldap.scene import Scene
from tests.servers.manager.founded import founded_cluster

DAY_S = 86_400


class Outcome(NamedTuple):
    refusal: str | None
    retains_certificate: bool = False
    logs_in: bool = False
    binds: bool = False
    doubt: str = ""


USABLE = Outcome(None, retains_certificate=True, logs_in=True, binds=True)
DISABLED, EXPIRED, INACTIVE = map(Outcome, (reasons.DISABLED, reasons.EXPIRED, reasons.INACTIVE))
LOCKED_OUT = Outcome(reasons.LOCKED_OUT, retains_certificate=True)
PASSWORD_EXPIRED = Outcome(reasons.PASSWORD_EXPIRED, retains_certificate=True)


def in_days(days):
    return f"{datetime.now(UTC) + timedelta(days=days):%Y%m%d%H%M%SZ}"


@asynccontextmanager
async def present_scene(server, directory, seed):
    """Yield a connected cluster that has the server's clock."""
    async with founded_cluster(directory, Clock(), seed) as founded:
        scene = Scene(founded, server)
        await scene.connect(max_failures=20, full_schema=True)
        yield scene


def guess_passwords(server, dn):
    for attempt in range(3):
        assert not server.accepts(dn, f"wrong-{attempt}")


async def observe(scene, login):
    """Return what has become of a person since their login."""
    name = login["name"]
    await scene.check()
    retains_certificate = scene.access(login) is not None
    person = await scene.test(name)
    try:
        login.update(await scene.login(name))
        logs_in = True
    except PermissionDenied:
        logs_in = False
    binds = scene.server.accepts(person["entry"], password_of(name))
    return Outcome(person["refusal"], retains_certificate, logs_in, binds, person.get("doubt", ""))
