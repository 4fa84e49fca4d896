"""Registers the agent's optional features. No other core module refers to a feature by name.

To delete a feature, remove its folder and every line here that contains its name. The imports are
inside functions, because this module is also part of the agent's zipapp, which has no third-party
packages.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from strongroom.agent.feature_interfaces import Features
    from strongroom.agent.programs.launch import Launch

VERB_MODULE: Final = "strongroom.agent.features.{}.command"
VERBS: Final[dict[str, str]] = {
    "spiffe": "serve the SPIFFE Workload API for one service",
    "doctor": "check how well this node protects its secrets",
}
ZIPAPP_MODULES: Final[tuple[str, ...]] = (
    "agent/features/__init__.py",
    "agent/features/dev/__init__.py",
    "agent/features/dev/launch.py",
    "agent/features/dev/namespaces.py",
    "agent/features/dev/search_path.py",
    "agent/features/dev/supervised.py",
    "agent/features/doctor/__init__.py",
    "agent/features/doctor/command.py",
)


def load_features() -> "Features":
    """Import the agent's optional features, and return the components that they provide."""
    from strongroom.agent.feature_interfaces import Features
    from strongroom.agent.features import metrics
    from strongroom.agent.features import service_logs
    from strongroom.agent.features import vault_api
    from strongroom.agent.features import volume_plugin

    return Features(
        handle_http=vault_api.handle_request,
        build_log_reader=service_logs.ServiceLogs,
        build_metrics_listener=metrics.build_listener,
        build_volume_driver=volume_plugin.build_driver,
    )


def import_for_exec() -> None:
    """Preload the modules that `exec_program` would otherwise import lazily."""
    import strongroom.agent.features.dev.launch
    import strongroom.agent.programs.sandbox  # noqa: F401


def exec_program(launch: "Launch", *, is_unisolated: bool) -> int:
    """Run the program given to `strongroom-agent exec`, and return its exit code."""
    from strongroom.agent.features import dev
    from strongroom.agent.programs.sandbox import exec_service

    if dev.is_active():
        return dev.exec_program(launch, is_unisolated=is_unisolated)
    return exec_service(launch)
