"""Fails an urgent `secret rotate` that leaves a leaked version with a service that pins it."""

from strongroom.cluster.client.output import ExitCode, complain
from strongroom.cluster.client.rollout_report import describe_leaked_pins
from strongroom.cluster.protocol.api.rotations import RotationStarted
from strongroom.cluster.protocol.api.secrets import SecretRotated


def report(response: SecretRotated | RotationStarted, code: ExitCode) -> ExitCode:
    """Name the services that still pin a leaked version, and return the command's exit code.

    `code` is the result of the rotation itself.
    """
    if not (problem := describe_leaked_pins(response["name"], response)):
        return code
    has_own_failure = code not in {ExitCode.DONE, ExitCode.STILL_WAITING}
    return complain(problem, code if has_own_failure else ExitCode.STOPPED)
