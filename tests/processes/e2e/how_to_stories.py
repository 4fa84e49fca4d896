"""How the commands of each page of docs/how-to come to be typed: what is there before, and what is
typed for placeholders."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from tests.harness.host.machines import Site
from tests.processes.e2e.how_to_site import (
    files,
    secrets,
    serving_health,
    type_on,
)


@dataclass
class Story:
    """How a page's commands are typed."""

    prepare: Callable[[Site], None] = lambda _: None
    """Brings about what the page takes for granted."""
    node: str = "n1"
    """The machine of `strongroom-agent` and of what is done to its files."""
    instead: dict[str, Callable[[Site], str]] = field(default_factory=dict)
    """Placeholders and times of the page -> what is typed for them."""
    codes: dict[str, frozenset[int]] = field(default_factory=dict)
    """Commands that do not end with 0."""
    before: dict[int, Callable[[Site], None]] = field(default_factory=dict)
    """What happens before the command of that number."""
    stdin: str = ""
    """The file that is typed into each command."""
    on_m3: tuple[str, ...] = ()
    """How the commands begin that are typed on the third manager's machine."""


def _compromised(site: Site) -> None:
    secrets(site, "db-password", "api-key")
    files(site, "new-key.txt")
    web = "strongroom service create web --secret db-password --global"
    site["m1"].ok(web)
    only = "--constraint node.name==n2"
    site["m1"].ok(f"strongroom service create worker --secret api-key {only}")


def _web(site: Site) -> None:
    serving_health(site)
    secrets(site, "db")
    site["m1"].ok("strongroom service create web --secret db --global")
    files(site, "new.txt")


def _in_use(site: Site) -> None:
    secrets(site, "db-password")
    site["m1"].ok("strongroom service create web --secret db-password")


def _certified(site: Site) -> None:
    site["m1"].ok("strongroom service create red --certificate --replicas 2")


def _spiffe(site: Site) -> None:
    secrets(site, "db-password")
    create = "strongroom service create red --secret db-password --certificate"
    site["m1"].ok(f"{create} --constraint node.name==n1")
    site["n1"].program("red", "#!/bin/sh\ntest -S /run/strongroom/spiffe.sock\n")


def _audited(site: Site) -> None:
    secrets(site, "db")


def _request_id(site: Site) -> str:
    (site.home / "none").write_bytes(b"")
    done = site["m1"].run("strongroom secret rm nothing-of-that-name")
    (found,) = re.findall(r"[a-z2-7]{26}", done.stderr.decode())
    return str(found)


def _locked(site: Site) -> None:
    machine = site["m1"]
    (command,) = [one for one in machine.started if one.startswith("strongroom manager run")]
    machine.end(command)
    type_on(machine, command)


def _zones(site: Site) -> None:
    secrets(site, "db")
    serving_health(site)
    for name in ("n1", "n2", "n3"):
        site["m1"].ok(f"strongroom node update {name} --label-add zone=a --label-add rack=1")
    site["m1"].ok("strongroom service create web --secret db --replicas 2")


def _bad_value(site: Site) -> None:
    (site.home / "new.txt").write_text("a bad one")


def _dead(site: Site) -> None:
    site["m3"].end("strongroom manager run")
    site["m3"].ok("rm -rf /var/lib/strongroom")


def _stolen(site: Site) -> None:
    site["m1"].ok("strongroom operator add eve --role auditor")


STORIES: Final = {
    "nodes#compromised": Story(_compromised),
    "certificates#certificates-in-files": Story(_certified),
    "nodes#leases": Story(lambda site: secrets(site, "card-key", "db")),
    "install#back-up": Story(),
    "install#doctor": Story(),
    "managers#the-engine-is-full": Story(),
    "nodes#expired-certificates": Story(),
    "audit#events": Story(),
    "services#health-checks": Story(_web),
    "nodes#lost-or-stolen": Story(
        _stolen,
        node="n3",
        before={3: lambda site: site["n3"].end("strongroom-agent run")},
    ),
    "audit#read-the-audit": Story(_audited, instead={"3kqd...": _request_id}),
    "managers#replace-a-manager": Story(_dead, on_m3=("strongroom manager run", "strongroom join")),
    "grow#roll-out-safely": Story(
        _web,
        instead={"10s": lambda _: "1s", "30s": lambda _: "1s", "1m": lambda _: "1s"},
        before={2: _bad_value},
        codes={"strongroom secret rotate db new.txt": frozenset({0, 6})},
    ),
    "rotate#notify-applications": Story(_in_use),
    "services#use-an-existing-account": Story(_in_use, instead={"www-data": lambda _: "daemon"}),
    "certificates#spiffe-workload-api": Story(_spiffe),
    "grow#place-tasks": Story(_zones),
    "managers#unlock": Story(_locked, stdin="unlock.key"),
}
ALONE: Final = (
    "managers#move-from-sqlite-to-etcd",
    "hooks#use-a-hook",
)
"""Pages and sections about one manager."""
