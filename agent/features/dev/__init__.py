"""The agent's support for `strongroom dev`, which also works without permission to mount.

This optional feature does not depend on any other feature.
"""

from strongroom.agent.programs.launch import Launch
from strongroom.cluster.protocol import dev_paths


def is_active() -> bool:
    """Return whether this process runs inside `strongroom dev`."""
    return bool(dev_paths.get_dev_directory())


def exec_program(launch: Launch, *, is_unisolated: bool) -> int:
    """Run a program as a service of the `strongroom dev` cluster, and return its exit code.

    `is_unisolated` means that the agent lacks permission to mount. The program then runs as the
    calling user, without a sandbox.
    """
    from strongroom.agent.features.dev.launch import exec_in_dev

    return exec_in_dev(launch, is_unisolated=is_unisolated)
