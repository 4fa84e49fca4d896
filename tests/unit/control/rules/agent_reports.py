"""Drives a `RotationLab` with an agent that reports how its program takes each new version."""

from msgspec.structs import replace

from strongroom.cluster.protocol.notices import read_notice
from strongroom.cluster.store.records.services import with_notice
from tests.unit.control.lab import build_service_draft


async def report(rotating, notice, after_s=0.0, replaced=None, held=()):
    """Advance the clock by `after_s` seconds, and drive a secret rotation forward with a simulated
    agent. The agent reports that it has mounted the new password. It adds the message `notice`,
    which says why the service's program does not use that password yet. While the version
    `replaced` is still primary, the agent reports nothing new. `held` lists the old versions that
    the agent knows its programs to have.
    """
    lab, duty = rotating.control, rotating.duty()
    lab.clock.advance(after_s)
    for _ in range(10):
        await duty.round()
        number = rotating.secret.primary.number
        if number == replaced:
            continue
        replaced = None  # a rollback may return to it
        await lab.report_mounted("web", rotating.node_id, {"db": number})
        (status,) = lab.view.task_statuses.values()
        await lab.write(
            with_notice(
                replace(status.record, healthy=True, held=held if number > 1 else ()),
                read_notice(notice if number > 1 else ""),
            )
        )
        await lab.run_rounds(lab.duty(), rounds=1)


async def rotate(rotating, notice, held=(), **draft):
    replaced = rotating.secret.primary.number
    await rotating.start(**draft)
    await report(rotating, notice, replaced=replaced, held=held)


async def update_service(rotating, **fields):
    lab = rotating.control
    await lab.services.update(lab.context(), "web", build_service_draft("web", "db", **fields))
    await rotating.apply()


def is_revoked(rotating):
    return rotating.party.accepted == {rotating.value()}
