"""Rotations of a secret, by hand and by a schedule."""

from typing import Any

from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import RotationSchedule, SecretRecord
from strongroom.cluster.store.steps import Replace, Write
from tests.unit.control.lab import AUDITOR, ControlLab
from tests.unit.dispatcher.lab import DispatchLab

OVERLAP = VersionTerms(overlap_s=600.0)


class FakeRotations:
    """The port to scheduled rotations: makes a new primary once per request id."""

    def __init__(self, lab: DispatchLab) -> None:
        self._lab = lab
        self.asked: list[tuple[str, str]] = []
        self.refuse = False

    async def start(self, context: RequestContext, name: str) -> Result:
        """Rotate at once, or refuse."""
        self.asked.append((name, context.request_id))
        if self.refuse:
            raise Unavailable("the hook cannot be reached")
        return await self._lab.secrets.rotate(context, name, SecretBytes(b"made"))


async def schedule(lab: DispatchLab, name: str) -> None:
    """Give a secret a schedule."""
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    fields = {field: getattr(stored.record, field) for field in stored.record.__struct_fields__}
    after = SecretRecord(**{**fields, "schedule": RotationSchedule(60.0, "hex")})
    await lab.store.commit(Write((Replace(stored, after),)))


async def rotate(lab: ControlLab, value: bytes, terms: VersionTerms | None = None) -> None:
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(value), terms or VersionTerms())


def states(lab: ControlLab) -> dict[int, str]:
    """Return `state` by number; a retired version whose value is gone is `destroyed`."""
    shown: Any = lab.versions.list(AUDITOR, "db")
    return {
        one["number"]: "destroyed" if one["value"] == "destroyed" else one["state"]
        for one in shown["versions"]
    }


def value(lab: ControlLab, number: int) -> bytes:
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    return lab.store.open_value(SecretId(stored.record.id), VersionNumber(number)).reveal()


async def settle(lab: ControlLab) -> None:
    await lab.settle(lab.duty())
