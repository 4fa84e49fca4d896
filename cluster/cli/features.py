"""The commands and verbs of features: the only module of the command line that names them.

Modules are named by text, below `cluster.features`, so that a command loads only what it runs.
Each entry is one line, which is deleted together with its feature.
"""

from importlib import import_module
from typing import Final

from strongroom.cluster.cli.arguments import Verbs

_PACKAGE: Final = "strongroom.cluster.features"

_COMMANDS: Final[dict[str, tuple[str, str | None]]] = {
    # A module with `add_commands(parser)`: its command, and the core's next command in the help.
    "dev.command": ("dev", "init"),
    "ui.command": ("ui", "secret"),
    "doctor.command": ("doctor", "secret"),
    "image_signing.command": ("image", "token"),
    "events.command": ("events", "token"),
    "sign_on.command": ("sign-on", "team"),
    "audit_reports.command": ("audit", "backup"),
    "hook_checks.command": ("hook", "manager"),
    "adopt.compose": ("compose", None),
    "lab.command": ("lab", None),
    "completion.command": ("completion", None),
}

_HELP_LINES: Final[dict[str, str]] = {
    # The same module: its line in the help.
    "dev.command": "start a temporary cluster on this machine, and a shell that uses it",
    "ui.command": "open a web page that shows which node has which secret, and any problems",
    "doctor.command": "check how well this machine's manager protects its secrets",
    "image_signing.command": "sign container images; list, check and withdraw their signatures",
    "events.command": "show who created, changed or removed which objects",
    "sign_on.command": "set up single sign-on with OpenID Connect, LDAP or Active Directory",
    "audit_reports.command": "show, search, verify and export the audit log",
    "hook_checks.command": "list and test the hooks that change credentials in external systems",
    "adopt.compose": "create services from a compose file (called by docker compose)",
    "lab.command": "learn on a cluster on this machine: a guided tour, scenarios and tasks",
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
"""Maps each command of a feature to its module."""


def with_feature_commands(core: dict[str, str]) -> dict[str, str]:
    """Return the help lines of the core's commands and of the features', in the help's order."""
    lines = list(core.items())
    for module, (name, following) in _COMMANDS.items():
        place = lines.index((following, core[following])) if following else len(lines)
        lines.insert(place, (name, _HELP_LINES[module]))
    return dict(lines)


def add_feature_verbs(command: str, verbs: Verbs) -> None:
    """Add the verbs that features have for a command of the core."""
    for module, (extended, names) in _VERBS.items():
        if extended != command:
            continue
        if any(verbs.is_needed(name) for name in names):
            import_module(f"{_PACKAGE}.{module}").add_verbs(verbs)
        else:
            for name in names:
                verbs.add_unused(name)
