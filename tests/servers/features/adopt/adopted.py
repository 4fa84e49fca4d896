"""Plans `compose adopt` for a temporary project, using the real compose program."""

import re
import shlex
import subprocess
from pathlib import Path

from strongroom.cluster.features.adopt import removal
from strongroom.cluster.features.adopt.credentials import resolve_project
from strongroom.cluster.features.adopt.engine import Image
from strongroom.cluster.features.adopt.guard import GUARD_VOLUME
from strongroom.cluster.features.adopt.moves import Adoption, Corrections
from strongroom.cluster.features.adopt.override import parse_override, render_override
from strongroom.cluster.features.adopt.planning import check_result, make_plan
from strongroom.cluster.features.adopt.project import (
    find_project,
    services_of,
)
from strongroom.cluster.features.adopt.renewal import plan_renewal
from strongroom.cluster.features.adopt.repair import plan_repair

IMAGES = {
    "app": Image(("printf", "%s|"), ("from the image",), (), has_shell=True),
    "bare": Image(("/app",), (), (), has_shell=False),
}


class AdoptedProject:
    """A compose project, with the plan and the override file that `compose adopt` makes for it.

    No cluster is involved.
    """

    def __init__(self, directory: Path, files, harmless=(), **corrections):
        self.directory = directory / "shop"
        self.directory.mkdir()
        for name, text in files.items():
            (self.directory / name).write_bytes(text.encode())
        self.project = find_project(self.directory, [], [], "")
        self.resolved = resolve_project(self.project)
        adoption = Adoption("shop", "n1", "owner", Corrections(**corrections))
        self.plan = make_plan(self.resolved, adoption, IMAGES.get, harmless)
        self.override = render_override(self.plan.adoption)
        result = self.project.resolve(self.override if self.plan.new else "")
        check_result(self.resolved, self.plan, result)
        self.services = services_of(result)
        self.values = {credential.secret: credential.value for credential in self.plan.new}
        self.left = {
            (skipped.service, *skipped.names): skipped.reason for skipped in self.plan.left
        }

    def remove_originals(self):
        """Remove the plaintext secrets from the compose project, and return its files' texts by
        name.

        The removal also adds a `volumes:` entry, so that the project cannot start without
        Strongroom's override file. That entry is stripped from the returned texts.
        """
        changes = removal.plan_removal(self.project, self.resolved, self.plan.adoption.moves)
        removal.carry_out(self.project, changes, [self.override], self.plan.adoption.moves)
        added = rf'volumes: \["{GUARD_VOLUME}:[a-z/]+"\],?\s+'
        return {name: re.sub(added, "", text) for name, text in self.files().items()}

    def run_config_without_override(self, *words):
        command = ["docker-compose", "-f", "compose.yaml", "config", *words]
        return subprocess.run(
            command, cwd=self.directory, capture_output=True, text=True, check=False
        )

    def plan_repair(self, override, inspect=IMAGES.get):
        resolved = resolve_project(self.project)
        return plan_repair(self.project, resolved, parse_override(override), override, inspect)

    def plan_again(self):
        return make_plan(resolve_project(self.project), self.plan.adoption, IMAGES.get)

    def files(self):
        return {path.name: path.read_bytes().decode() for path in self.directory.iterdir()}

    def run(self, service, *words):
        """Run the command `words` as if in the container of the compose service `service`.

        First write the service's secrets to a local `strongroom.sh`, and point the command at that
        file instead of the one in the container. Return the command's standard output.
        """
        (move,) = (move for move in self.plan.adoption.moves if move.service == service)
        lines = [
            f"strongroom_{number}={shlex.quote(self.values[insert.secret])}\n"
            for number, insert in enumerate(move.inserts(), 1)
        ]
        (self.directory.parent / "strongroom.sh").write_text("".join(lines))
        argv = [word.replace(move.directory, str(self.directory.parent)) for word in words]
        return subprocess.run(argv, capture_output=True, text=True, check=True).stdout


def renew_override(shop, override, image):
    adoption = parse_override(override)
    return plan_renewal(shop.project, shop.resolved, adoption, override, lambda _: image)
