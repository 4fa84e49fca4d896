"""Lists the commands that optional features add to the command line.

No other command-line module refers to the features. To remove a feature's command, delete its line
here. Module names are relative to `cluster.features`, and each module is imported only when needed.
"""

from importlib import import_module
from typing import Final

from strongroom.cluster.cli.shared.arguments import Verbs

_PACKAGE: Final = "strongroom.cluster.features"

_COMMANDS: Final[dict[str, tuple[str, str]]] = {
    # A module with `add_commands(parser)`: its command, and its heading in the help.
    "ui.command": ("ui", "daily work"),
    "adopt.compose": ("compose", "daily work"),
    "image_signing.command": ("image", "daily work"),
    "hook_checks.command": ("hook", "daily work"),
    "dev.command": ("dev", "getting started"),
    "setup.command": ("setup", "getting started"),
    "lab.command": ("lab", "getting started"),
    "completion.command": ("completion", "getting started"),
    "doctor.command": ("doctor", "machines"),
    "sign_on.command": ("sign-on", "people"),
    "audit_reports.command": ("audit", "people"),
    "events.command": ("events", "people"),
}

_HELP_LINES: Final[dict[str, str]] = {
    # The same module: its line in the help.
    "dev.command": "start a temporary cluster on this machine, and a shell that uses it",
    "setup.command": "install a lasting cluster on this machine under systemd, or join one",
    "ui.command": "open a web page that shows which node has which secret, and any problems",
    "doctor.command": "check how well this machine's manager protects its secrets",
    "image_signing.command": "sign container images; list, check and withdraw their signatures",
    "events.command": "show who created, changed or removed which objects",
    "sign_on.command": "set up single sign-on with OpenID Connect, LDAP or Active Directory",
    "audit_reports.command": "show, search, verify and export the audit log",
    "hook_checks.command": "add and test the hooks that change credentials in external systems",
    "adopt.compose": "adopt a Docker Compose project: move its secrets into the cluster",
    "lab.command": "learn on a cluster on this machine: a tour, scenarios and exercises",
    "completion.command": "print the shell completion script for bash, zsh or fish",
}

_VERBS: Final[dict[str, tuple[str, list[str]]]] = {
    # A module with `add_verbs(verbs)`: a command of the core, and the verbs that it adds there.
    # A word after a colon names a second place in that command's help.
    "backup_export.command": ("backup", ["export"]),
    "docker_api.command": ("context", ["export"]),
    "image_signing.key_verbs": ("operator: keys", ["signing-key"]),
    "imports.command": ("secret", ["import"]),
    "secret_access.command": ("secret: reports", ["access"]),
    "service_logs.command": ("service", ["logs"]),
    "sign_on.operator_verbs": ("operator", ["admit", "login"]),
    "store_migration.command": ("store", ["migrate"]),
}

FEATURE_MODULES: Final = {name: f"{_PACKAGE}.{module}" for module, (name, _) in _COMMANDS.items()}
"""Maps the name of each command that an optional feature provides to the command's module."""


def feature_commands(heading: str) -> dict[str, str]:
    """Return the optional features' commands that `--help` lists under `heading`.

    The result maps each command's name to its one-line description.
    """
    return {
        name: _HELP_LINES[module] for module, (name, place) in _COMMANDS.items() if place == heading
    }


def add_feature_verbs(command: str, verbs: Verbs) -> None:
    """Add the subcommands that optional features contribute to the core command `command`."""
    for module, (extended, names) in _VERBS.items():
        if extended != command:
            continue
        if any(verbs.is_needed(name) for name in names):
            import_module(f"{_PACKAGE}.{module}").add_verbs(verbs)
        else:
            for name in names:
                verbs.add_unused(name)
