"""The Docker plugin: volumes that hold a service's secrets, for any container of this machine.

Needs no other feature. It checks images for signing policies; an agent without it gets no service
that has a policy.
"""

from strongroom.agent.config import AgentConfig
from strongroom.agent.feature_interfaces import AgentParts, VolumeDriver


def build_driver(parts: AgentParts) -> VolumeDriver:
    """Return the Docker plugin, or a driver that does nothing if the node has never used it."""
    if parts.plugin_socket is None and not _is_or_was_used(parts.config):
        return VolumeDriver()
    from strongroom.agent.features.volume_plugin.plugin import DockerPlugin

    return DockerPlugin(parts)


def _is_or_was_used(config: AgentConfig) -> bool:
    """Return whether the plugin is configured, or an earlier agent has left volumes.

    Those volumes must be updated and wiped even if the plugin is turned off.
    """
    has_volumes = config.volume_root.exists() or config.volume_list.exists()
    return config.docker_plugin is not None or has_volumes
