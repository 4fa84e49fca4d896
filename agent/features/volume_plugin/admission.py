"""Decides whether a container may start with a volume.

Many programs run without their password if its file is missing, so a volume without all files of
its service is refused, and so is one that an unsigned container names under a signing policy. A
Mount and the start of blocked containers both use `find_refusal`.
"""

from dataclasses import dataclass
from typing import Final

from strongroom.agent.features.volume_plugin.deliveries import Deliveries
from strongroom.agent.features.volume_plugin.engine import Engine
from strongroom.agent.features.volume_plugin.signed_images import ImageGate
from strongroom.agent.features.volume_plugin.volumes import Volume, Volumes

CONNECT_WAIT_S: Final = 2.0
"""How long a Mount waits for an agent that is opening a session."""
BLOCKED_MARK: Final = "is held"
"""The words in every refusal by which the agent later recognises a blocked container."""


@dataclass(eq=False, repr=False)
class Admission:
    """The conditions for mounting this agent's volumes."""

    volumes: Volumes
    deliveries: Deliveries
    engine: Engine | None
    gate: ImageGate

    async def find_refusal(self, volume: Volume) -> str:
        """Return why no container may start with a volume now, with the next step; or ""."""
        has_files = not self._explain_undelivered(volume)
        if has_files and (refusal := await self.gate.find_refusal(volume)):
            return refusal
        missing = self.explain_missing(volume)
        if missing and not self._allows_empty(volume):
            return missing
        return ""

    def explain_missing(self, volume: Volume) -> str:
        """Return why a volume lacks files of its service, with the next step; "" if it has all."""
        if reason := self._explain_undelivered(volume):
            return reason
        if not self.volumes.lacks_copies(volume.name):
            return ""
        fault = self.volumes.faults.get(volume.name) or "they are not copied yet"
        return f"it lacks files of service {volume.service}: {fault}; see the agent's log"

    def awaits_files(self, volume: Volume) -> bool:
        """Return whether a Mount should wait for missing files. Image checks do not count."""
        if self.gate.is_restricted(volume.name):
            return bool(self._explain_undelivered(volume))
        return bool(self.explain_missing(volume))

    def get_wait_s(self, volume: Volume) -> float:
        """Return how long a Mount waits for a volume's files, counted from its request.

        An engine that starts serves no request until every Mount has ended, not even the one that
        unlocks a manager in a container. So by default a Mount does not wait for an absent manager
        if the agent can start the container later.
        """
        starts_later = self.engine is not None and not self._allows_empty(volume)
        if self.deliveries.is_in_session or volume.has_own_wait or not starts_later:
            return volume.wait_s
        return CONNECT_WAIT_S if self.deliveries.is_connecting else 0.0

    def describe_refusal(self, volume: Volume, reason: str) -> str:
        """Return the message for the engine, which retains it as the container's error."""
        if self.engine is None:
            then = (
                "afterwards run `docker compose up -d`, since the agent has no --engine-socket to"
                " start the container"
            )
        else:
            then = (
                "afterwards the agent starts the container; repeat your command if that is a"
                " one-off or was not created"
            )
        return f"volume {volume.name} {BLOCKED_MARK}: {reason}; {then}"

    def _explain_undelivered(self, volume: Volume) -> str:
        foreign = self.volumes.explain_foreign(volume)
        return foreign or self.deliveries.explain_missing(volume.service)

    def _allows_empty(self, volume: Volume) -> bool:
        return volume.allow_empty and not self.gate.may_have_policy(volume)
