"""Drives a `RotationLab` with an agent that reports how its program takes each new version."""

from msgspec.structs import replace

from tests.unit.control.lab import build_service_draft


async def report(rotating, notice, after_s=0.0):
    """Advance the clock by `after_s` seconds, and drive a secret rotation forward with a simulated
    agent. The agent reports that it has mounted the new password. It adds the message `notice`,
    which says why the service's program does not use that password yet.
    """
    lab, duty = rotating.control, rotating.duty()
    lab.clock.advance(after_s)
    for _ in range(10):
        await duty.round()
        number = rotating.secret.primary.number
        await lab.report_mounted("web", rotating.node_id, {"db": number})
        (status,) = lab.view.task_statuses.values()
        await lab.write(
            replace(status.record, healthy=True, on_change_error=notice if number > 1 else "")
        )
        await lab.run_rounds(lab.duty(), rounds=1)


async def rotate(rotating, notice, **draft):
    await rotating.start(**draft)
    await report(rotating, notice)


async def update_service(rotating, **fields):
    lab = rotating.control
    await lab.services.update(lab.context(), "web", build_service_draft("web", "db", **fields))
    await rotating.apply()


def is_revoked(rotating):
    return rotating.party.accepted == {rotating.value()}
