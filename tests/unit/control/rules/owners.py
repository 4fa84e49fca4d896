"""Helpers for tests in which team blue owns a secret and team red may use it."""

import msgspec

from strongroom.cluster.control.operations.secrets import SecretVersions
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.rules.secrets.versions import with_version
from strongroom.cluster.features.audit_reports.operations import AuditQuery
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.features.audit_reports.reading import read_audit_entries

BLUE, RED = {"team": "blue"}, {"team": "red"}


async def search_audit(lab, resource, action="service"):
    entries = await read_audit_entries(AuditQuery(lab.requests), resource=resource, action=action)
    return [
        (entry["caller"], entry["action"], entry["resource"], entry["detail"]) for entry in entries
    ]


async def add_teams(lab):
    await lab.write(
        OperatorRecord(id="ann", role=OperatorRole.MEMBER, created_at=0.0, serials=("1",))
    )
    teams, control = Teams(lab.requests), "control"
    blue = TeamDraft(name="blue", members={"ann": control}, grants={"team=blue": control})
    await teams.create(lab.context(), blue)
    red = TeamDraft(name="red", grants={"team=red": control, "team=blue": "use"})
    await teams.create(lab.context(), red)


async def let_owner_decide(lab, *, decides=True):
    versions = SecretVersions(lab.requests, lab.entropy, lambda _hook: False)
    await versions.update(lab.context(), "db", VersionTerms(owner_decides=decides))


async def expose(lab):
    """Mark the current version of the secret `db` as known to an attacker, as happens when a node
    that had it is evicted.
    """
    secret = lab.view.secret_by_name("db").record
    marked = msgspec.structs.replace(secret.primary, exposed_at=1.0, exposed_by="n9")
    await lab.write(with_version(secret, marked))
