"""Helpers that set up teams, reserve nodes for labels, and limit secrets to certain nodes."""

from typing import Any

from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api.restrictions import RestrictionChange
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.unit.control.lab import ADMIN, ControlLab

PROD = "node.labels.env==prod"
BLUE, RED, SHARED = {"team": "blue"}, {"team": "red"}, {"env": "shared"}
BLUES = TeamDraft(
    name="blues", members={"ann": "control"}, grants={"team=blue": "control", "env=shared": "use"}
)


async def reserve(lab, node, *add, remove=(), by=ADMIN, confirmed=True):
    change = RestrictionChange(add=add, remove=remove, confirmed=confirmed)
    return (await Restrictions(lab.requests).reserve(lab.context(by), node, change)).body


async def confine(lab, secret, *add, remove=(), by=ADMIN, confirmed=True):
    change = RestrictionChange(add=add, remove=remove, confirmed=confirmed)
    return (await Restrictions(lab.requests).confine(lab.context(by), secret, change)).body


class TeamLab:
    """A cluster with the team `blues`, its member `ann`, and three secrets: the team's own, another
    team's, and a shared one.
    """

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.teams = Teams(lab.requests)

    async def initialise(self) -> None:
        for name in ("ann", "bob"):
            await self.lab.write(
                OperatorRecord(id=name, role=OperatorRole.MEMBER, created_at=0.0, serials=("1",))
            )
        await self.teams.create(self.lab.context(), BLUES)
        await self.lab.create_secret("blue-db", **BLUE)
        await self.lab.create_secret("shared-db", **SHARED)
        await self.lab.create_secret("red-db", **RED)

    def get_principal(self, name: str) -> Principal:
        """Authenticate the operator `name`, and return a `Principal` with the rights that their
        teams give them at this moment.
        """
        return self.lab.principal(Kind.OPERATOR, name, "1")

    async def update_team(self, keep: bool = False, **change: Any) -> None:
        await self.teams.update(
            self.lab.context(), "blues", TeamUpdate(**change, keep_services=keep)
        )
