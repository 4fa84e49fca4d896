"""Decides whether a container may start with one of the agent's Docker volumes.

The agent refuses to mount a volume until all of its service's files are there. Many programs would
otherwise run without a password. If the service has a signing policy, every container that uses the
volume must also have a signed image.

`find_refusal` makes the decision. It is called for each mount request from Docker, and before the
agent starts a blocked container.
"""

from dataclasses import dataclass
from typing import Final

from strongroom.agent.features.volume_plugin.deliveries import Deliveries
from strongroom.agent.features.volume_plugin.engine import Engine
from strongroom.agent.features.volume_plugin.signed_images import ImageGate
from strongroom.agent.features.volume_plugin.volumes import Volume, Volumes

CONNECT_WAIT_S: Final = 2.0
"""How long a mount request from Docker waits while the agent is connecting to a manager."""
ERROR_TAG: Final = "strongroom: "
"""The beginning of each error that the plugin sends to Docker.

Docker stores only a text with a container that failed to start. The tag tells the agent's refusals
from Docker's own errors, whatever their wording.
"""


def has_error_tag(docker_error: str) -> bool:
    """Return whether an error of Docker passes on one of the plugin's."""
    return f": {ERROR_TAG}" in f": {docker_error}"


@dataclass(eq=False, repr=False)
class Admission:
    """Decides whether Docker may mount one of the agent's volumes into a container."""

    volumes: Volumes
    deliveries: Deliveries
    engine: Engine | None
    gate: ImageGate

    async def find_refusal(self, volume: Volume) -> str:
        """Return why containers must not start with `volume` now, and what the user can do.

        Returns an empty string if containers may start.
        """
        has_files = not self._explain_undelivered(volume)
        if has_files and (refusal := await self.gate.find_refusal(volume)):
            return refusal
        missing = self.explain_missing(volume)
        if missing and not self._allows_empty(volume):
            return missing
        return ""

    def explain_missing(self, volume: Volume) -> str:
        """Return why `volume` lacks some of its service's files, and what the user can do.

        Returns an empty string if no file is missing.
        """
        if reason := self._explain_undelivered(volume):
            return reason
        if not self.volumes.lacks_copies(volume.name):
            return ""
        fault = self.volumes.faults.get(volume.name) or "they are not copied yet"
        return f"it lacks files of service {volume.service}: {fault}; see the agent's log"

    def awaits_files(self, volume: Volume) -> bool:
        """Return whether `volume` is waiting for files that the node has not received yet.

        If so, it is worth delaying Docker's mount request. The result is False if the node has the
        files, but withholds them because of a signing policy.
        """
        if self.gate.is_restricted(volume.name):
            return bool(self._explain_undelivered(volume))
        return bool(self.explain_missing(volume))

    def get_wait_s(self, volume: Volume) -> float:
        """Return how many seconds Docker's request to mount `volume` may wait for the files.

        This is normally `volume.wait_s`. But waiting for a manager in a container can deadlock.
        While Docker starts up, it accepts no commands until all mounts have finished. Nobody can
        then unlock that manager.

        So the wait is cut short while the agent is not connected to a manager. This applies only if
        the agent can start the container later, and the user has not chosen a waiting time.
        """
        starts_later = self.engine is not None and not self._allows_empty(volume)
        if self.deliveries.is_in_session or volume.has_own_wait or not starts_later:
            return volume.wait_s
        return CONNECT_WAIT_S if self.deliveries.is_connecting else 0.0

    def describe_refusal(self, volume: Volume, reason: str) -> str:
        """Return the error message for a refused mount, which Docker stores with the container."""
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
        return f"volume {volume.name} is held: {reason}; {then}"

    def _explain_undelivered(self, volume: Volume) -> str:
        foreign = self.volumes.explain_foreign(volume)
        return foreign or self.deliveries.explain_missing(volume.service)

    def _allows_empty(self, volume: Volume) -> bool:
        return volume.allow_empty and not self.gate.may_have_policy(volume)
