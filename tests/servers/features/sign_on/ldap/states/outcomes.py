"""Helpers that find out in four ways whether an LDAP account is usable, to compare the results.

The ways are `sign-on test`, the manager's periodic account check, a login, and a bind with
OpenLDAP's own client.
"""

from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from strongroom.cluster.features.sign_on.ldap.states import reasons
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.servers.directory import make_password
from tests.servers.features.sign_on.ldap.directory_cluster import DirectoryCluster
from tests.servers.manager.initialised_cluster import initialise_cluster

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


def format_days_from_now(days):
    return f"{datetime.now(UTC) + timedelta(days=days):%Y%m%d%H%M%SZ}"


@asynccontextmanager
async def start_real_time_cluster(server, directory, seed):
    """Yield a cluster that checks logins against the LDAP server `server`. The cluster uses the
    real clock instead of a simulated one.
    """
    async with initialise_cluster(directory, Clock(), seed) as parts:
        cluster = DirectoryCluster(parts, server)
        await cluster.connect(max_failures=20, full_schema=True)
        yield cluster


def guess_passwords(server, dn):
    for attempt in range(3):
        assert not server.accepts(dn, f"wrong-{attempt}")


async def observe_account(cluster, login):
    """Test the LDAP account of `login` in four ways, and return the results.

    The ways are the manager's periodic account check, a lookup, a new login and a direct LDAP bind.
    """
    name = login["name"]
    await cluster.run_check()
    retains_certificate = cluster.get_access(login) is not None
    person = await cluster.look_up(name)
    try:
        login.update(await cluster.login(name))
        logs_in = True
    except PermissionDenied:
        logs_in = False
    binds = cluster.server.accepts(person["entry"], make_password(name))
    return Outcome(person["refusal"], retains_certificate, logs_in, binds, person.get("doubt", ""))
