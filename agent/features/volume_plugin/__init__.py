"""The Docker volume plugin, which gives containers on this machine a service's secrets.

The plugin also checks container images against signing policies. An agent without the plugin is not
assigned any service that has a signing policy.

This optional feature does not depend on any other feature.
"""

from strongroom.agent.config import AgentConfig
from strongroom.agent.feature_interfaces import AgentParts, VolumeDriver


def build_driver(parts: AgentParts) -> VolumeDriver:
    """Return the Docker volume plugin, or a no-op driver if this node never used the plugin."""
    if parts.plugin_socket is None and not _is_or_was_used(parts.config):
        return VolumeDriver()
    from strongroom.agent.features.volume_plugin.plugin import DockerPlugin

    return DockerPlugin(parts)


def _is_or_was_used(config: AgentConfig) -> bool:
    """Return whether the Docker plugin is configured, or volumes remain from an earlier run.

    Remaining volumes must still be updated and wiped, even if the plugin is now turned off.
    """
    has_volumes = config.volume_root.exists() or config.volume_list.exists()
    return config.docker_plugin is not None or has_volumes
