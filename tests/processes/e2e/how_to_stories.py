"""The setup and the placeholder values that each section of docs/how-to needs to be run."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from tests.harness.host.machines import MachineNetwork
from tests.processes.e2e.how_to_site import (
    create_secrets,
    run_documented_command,
    serve_health_checks,
    write_files,
)


@dataclass
class Story:
    """The setup and the options for running the commands of one section of the manual."""

    prepare: Callable[[MachineNetwork], None] = lambda _: None
    """Creates the objects and files that the section assumes."""
    node: str = "n1"
    """The machine on which the agent's commands run."""
    instead: dict[str, Callable[[MachineNetwork], str]] = field(default_factory=dict)
    """Maps a placeholder or duration in a command to a function that returns its replacement."""
    codes: dict[str, frozenset[int]] = field(default_factory=dict)
    """The allowed exit codes of commands that may fail."""
    before: dict[int, Callable[[MachineNetwork], None]] = field(default_factory=dict)
    """Maps a command's index to an action that runs just before that command."""
    stdin: str = ""
    """The name of the file that each command gets as standard input."""
    on_m3: tuple[str, ...] = ()
    """The prefixes of the commands that run on the third manager's machine."""
    continues_in: tuple[str, ...] = ()
    """Further sections, whose commands run afterwards and need the same setup."""


def _create_exposed_services(site: MachineNetwork) -> None:
    create_secrets(site, "db-password", "api-key")
    write_files(site, "new-key.txt")
    web = "strongroom service create web --secret db-password --global"
    site["m1"].ok(web)
    only = "--constraint node.name==n2"
    site["m1"].ok(f"strongroom service create worker --secret api-key {only}")


def _create_checked_service(site: MachineNetwork) -> None:
    serve_health_checks(site)
    create_secrets(site, "db")
    site["m1"].ok("strongroom service create web --secret db --global")
    write_files(site, "new.txt")


def _create_service_with_secret(site: MachineNetwork) -> None:
    create_secrets(site, "db-password")
    site["m1"].ok("strongroom service create web --secret db-password")


def _create_service_with_certificate(site: MachineNetwork) -> None:
    site["m1"].ok("strongroom service create red --certificate --replicas 2")


def _create_spiffe_service(site: MachineNetwork) -> None:
    create_secrets(site, "db-password")
    create = "strongroom service create red --secret db-password --certificate"
    site["m1"].ok(f"{create} --constraint node.name==n1")
    site["n1"].program("red", "#!/bin/sh\ntest -S /run/strongroom/spiffe.sock\n")


def _create_audit_entry(site: MachineNetwork) -> None:
    create_secrets(site, "db")


def _fetch_failed_request_id(site: MachineNetwork) -> str:
    (site.home / "none").write_bytes(b"")
    done = site["m1"].run("strongroom secret rm nothing-of-that-name")
    (found,) = re.findall(r"[a-z2-7]{26}", done.stderr.decode())
    return str(found)


def _lock_manager(site: MachineNetwork) -> None:
    machine = site["m1"]
    (command,) = [
        command for command in machine.started if command.startswith("strongroom manager run")
    ]
    machine.end(command)
    run_documented_command(machine, command)


def _create_service_on_labelled_nodes(site: MachineNetwork) -> None:
    create_secrets(site, "db")
    serve_health_checks(site)
    for name in ("n1", "n2", "n3"):
        site["m1"].ok(f"strongroom node update {name} --label-add zone=a --label-add rack=1")
    site["m1"].ok("strongroom service create web --secret db --replicas 2")


def _write_bad_value(site: MachineNetwork) -> None:
    (site.home / "new.txt").write_text("a bad one")


def _destroy_third_manager(site: MachineNetwork) -> None:
    site["m3"].end("strongroom manager run")
    site["m3"].ok("rm -rf /var/lib/strongroom")


def _add_operator_eve(site: MachineNetwork) -> None:
    site["m1"].ok("strongroom operator add eve --role auditor")


STORIES: Final = {
    "nodes#compromised": Story(_create_exposed_services),
    "certificates#certificates-in-files": Story(),
    "certificates#names-of-removed-services": Story(_create_service_with_certificate),
    "nodes#leases": Story(lambda site: create_secrets(site, "card-key", "db")),
    "install#back-up": Story(),
    "install#doctor": Story(),
    "managers#the-engine-is-full": Story(),
    "nodes#expired-certificates": Story(),
    "audit#events": Story(),
    "services#health-checks": Story(_create_checked_service),
    "nodes#lost-or-stolen": Story(
        _add_operator_eve,
        continues_in=("nodes#when-no-operator-gets-through",),
    ),
    "audit#read-the-audit": Story(
        _create_audit_entry, instead={"REQUEST-ID": _fetch_failed_request_id}
    ),
    "managers#replace-a-manager": Story(
        _destroy_third_manager,
        on_m3=("strongroom manager run", "strongroom join"),
        stdin="unlock.key",
    ),
    "grow#roll-out-safely": Story(
        _create_checked_service,
        instead={"10s": lambda _: "1s", "30s": lambda _: "1s", "1m": lambda _: "1s"},
        before={2: _write_bad_value},
        continues_in=("grow#shared-secrets",),
        codes={"strongroom secret rotate db new.txt": frozenset({0, 6})},
    ),
    "rotate#notify-applications": Story(_create_service_with_secret),
    "services#use-an-existing-account": Story(
        _create_service_with_secret, instead={"www-data": lambda _: "daemon"}
    ),
    "certificates#spiffe-workload-api": Story(_create_spiffe_service),
    "grow#place-tasks": Story(_create_service_on_labelled_nodes),
    "managers#unlock": Story(_lock_manager, stdin="unlock.key"),
}
SINGLE_MANAGER_SECTIONS: Final = (
    "managers#move-from-sqlite-to-etcd",
    "hooks#use-a-hook",
)
"""The sections whose commands run on a separate cluster with a single manager."""
