"""Runs an agent that saves a copy of each value it delivers, so an exercise can check who got it.

    copying_agent RUNTIME FLAG ...    the flags of `strongroom-agent run`

RUNTIME is the lab's runtime directory. The agent makes the copy directly after each change to the
secret files, before it reports the change. So no value is missed, even if a service had it only
briefly.
"""

import argparse
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

from strongroom.agent.cli.features import load_features
from strongroom.agent.cli.run import add_arguments, run
from strongroom.agent.feature_interfaces import AgentParts, VolumeDriver
from strongroom.lab.machine.layout import Layout
from strongroom.lab.tasks import deliveries


class _Copier(VolumeDriver):
    def __init__(self, layout: Layout, parts: AgentParts) -> None:
        self._layout = layout
        self._table = parts.table
        self._node = parts.config.run_dir.name

    def follow(self) -> None:
        for service_id, service in self._table.mounted.items():
            for value in deliveries.read_values(self._table.path_of(service_id)):
                deliveries.to_service(service.name).receive(self._layout, value)
                deliveries.to_node(self._node).receive(self._layout, value)


def main() -> int:
    """Run the agent until the process is stopped."""
    parser = argparse.ArgumentParser(prog="copying_agent", description=__doc__)
    parser.add_argument("runtime", type=Path)
    add_arguments(parser)
    arguments = parser.parse_args()
    layout = Layout(None, Path(), arguments.runtime, 0)
    features = replace(load_features(), build_volume_driver=partial(_Copier, layout))
    return run(arguments, unisolated=layout.shared_memory.is_symlink(), features=features)


if __name__ == "__main__":
    sys.exit(main())
