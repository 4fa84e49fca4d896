"""Helpers that rotate the secret `db` and read its versions."""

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
    """A fake rotation scheduler that rotates a secret immediately instead of in the background. A
    resent request with the same id does not rotate it again.
    """

    def __init__(self, lab: DispatchLab) -> None:
        self._lab = lab
        self.requests: list[tuple[str, str]] = []
        self.refuse = False

    async def start(self, context: RequestContext, name: str) -> Result:
        """Give the secret `name` a new value immediately. If the test has set `self.refuse`, raise
        `Unavailable` instead.
        """
        self.requests.append((name, context.request_id))
        if self.refuse:
            raise Unavailable("the hook cannot be reached")
        return await self._lab.secrets.rotate(context, name, SecretBytes(b"made"))


async def add_schedule(lab: DispatchLab, name: str) -> None:
    """Give a secret a rotation schedule."""
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    fields = {field: getattr(stored.record, field) for field in stored.record.__struct_fields__}
    after = SecretRecord(**{**fields, "schedule": RotationSchedule(60.0, "hex")})
    await lab.store.commit(Write((Replace(stored, after),)))


async def rotate(lab: ControlLab, value: bytes, terms: VersionTerms | None = None) -> None:
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(value), terms or VersionTerms())


def get_version_states(lab: ControlLab) -> dict[int, str]:
    """Return a mapping from each version number of the secret `db` to that version's state. A
    version whose value has been deleted is shown as "destroyed".
    """
    shown: Any = lab.versions.list(AUDITOR, "db")
    return {
        row["number"]: "destroyed" if row["value"] == "destroyed" else row["state"]
        for row in shown["versions"]
    }


def read_value(lab: ControlLab, number: int) -> bytes:
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    return lab.store.open_value(SecretId(stored.record.id), VersionNumber(number)).reveal()


async def run_placement(lab: ControlLab) -> None:
    await lab.run_rounds(lab.duty())
