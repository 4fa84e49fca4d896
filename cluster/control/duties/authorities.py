"""The duty that advances the rotation of a certificate authority through its steps.

Each step is a single transaction and depends only on stored records, so another manager can take
over at any point. The steps are defined in `rules.identity.authorities`.
"""

import asyncio
from typing import Final

import structlog

from strongroom.cluster.control.duties import reconcile_loop
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.protocol.errors import AlreadyExists, StaleVersion, Unavailable
from strongroom.cluster.store.records.kinds import Kind

log = structlog.get_logger(__name__)

RECHECK_S: Final = 60.0
BETWEEN_S: Final = 0.5
"""The minimum pause between two checks of a CA rotation's progress.

The pause limits the load: each check reads every task and node, and every certificate renewal
triggers a check.
"""
_CONCERNED: Final = (
    Kind.AUTHORITY, Kind.TASK, Kind.MANAGER, Kind.NODE, Kind.NODE_STATUS, Kind.OPERATOR,
)  # fmt: skip


class AuthorityDuty:
    """The background job that advances rotations of certificate authorities.

    Create a new instance each time this manager is elected to run the duties.
    """

    def __init__(self, holder: reconcile_loop.DutyHolder) -> None:
        self._holder = holder
        self._store, self._clock = holder.store, holder.clock
        self._loop = reconcile_loop.ReconcileLoop(
            holder.store.view, reconcile_loop.changes_of(*_CONCERNED), self._reconcile
        )
        self._renewed: dict[tuple[str, str], float] = {}
        """For each role and step of a rotation, the monotonic time at which all renewals were done.

        The next step waits a while from then, so that applications can reload their certificates.
        The key includes the role because a new root's two rotations have the same step marks.
        """

    async def run(self) -> None:
        """Advance CA rotations until cancelled.

        Raises Conflict if this manager is no longer elected to run the duty.
        """
        await self._loop.run()

    async def round(self) -> float:
        """Move each CA rotation to its next step, if the current step is complete.

        Returns the number of seconds until the rotations should be checked again.
        """
        return min(
            [await self._advance(role) for role in (authorities.WORKLOAD, authorities.CONTROL)]
        )

    async def _advance(self, role: str) -> float:
        view, now_s = self._store.view, self._clock.now_s()
        new = authorities.find_rotation(view, role)
        if new is None or authorities.nodes_awaiting_admission(view):
            return RECHECK_S
        if role == authorities.WORKLOAD and authorities.tasks_to_renew(view, now_s):
            return max(min(authorities.step_ends_at_s(view, new.record) - now_s, RECHECK_S), 0.0)
        if role == authorities.CONTROL and authorities.members_to_renew(
            view, now_s, self._holder.alive()
        ):
            return RECHECK_S
        monotonic_s = self._clock.monotonic_s()
        since_s = self._renewed.setdefault((role, authorities.step_mark(view, role)), monotonic_s)
        left_s = since_s + authorities.reload_time_s(view) - monotonic_s
        if left_s > 0:
            return left_s
        resource = Resource(Kind.AUTHORITY.value, new.record.id)
        detail = f"{new.record.step.value} is done"
        steps = authorities.next_steps(view, new, now_s)
        await self._store.commit(self._holder.write(steps, Action.AUTHORITY_STEP, resource, detail))
        log.info("authority.step_done", authority=new.record.id, step=new.record.step.value)
        return 0.0

    async def _reconcile(self) -> reconcile_loop.Pause:
        try:
            return reconcile_loop.Pause(await self.round(), BETWEEN_S)
        except (StaleVersion, AlreadyExists, Unavailable) as error:
            log.info("authority.again", code=error.code)
            await asyncio.sleep(BETWEEN_S)
            return reconcile_loop.Pause(0.0)
