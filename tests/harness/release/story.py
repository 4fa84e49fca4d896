"""Runs the script of an operator's commands (`story.sh`) line by line, and records the results."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.harness.clusters.command_line import RUN_TIMEOUT_S
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster

_ONLY_READS = re.compile(
    r"(strongroom|\$BACKUP_READER) [\w -]*? "
    r"(ls|inspect|ps|show|versions|where|rotation|verify|check)( [^|>]*)?"
)
_SIGNED = json.loads((Path(__file__).parents[2] / "vectors/image_signatures.json").read_text())


@dataclass(frozen=True, slots=True)
class LineResult:
    """A line of a script, with its exit code and output."""

    line: str
    code: int
    stdout: str
    stderr: str


def read_story() -> list[str]:
    """Return the commands of `story.sh`."""
    text = Path(__file__).with_name("story.sh").read_text().replace("\\\n", "")
    return [line for line in text.splitlines() if line and not line.startswith("#")]


def run_story(site: ReleaseCluster, *, only_changes: bool = False) -> list[LineResult]:
    """Run `story.sh` as the admin; return each line's result.

    `only_changes`: leave out commands that only read, where no test compares their output.
    """
    shell, manager = site.admin, site.cluster.managers[0]
    is_upgraded = Path(manager.argv[0]).parent == NEW.scripts
    reader = NEW if is_upgraded else shell.release
    importer = shell.release if is_upgraded else PREVIOUS  # today's import needs today's managers
    env = {
        **shell.env,
        "PATH": f"{shell.release.scripts}:{shell.env['PATH']}",
        "JOIN": manager.join,
        "SOCKET": str(manager.admin_socket),
        "BACKUP_READER": reader.program("strongroom"),
        "IMPORTER": importer.program("strongroom"),
        "DIGEST": _SIGNED["digest"],
    }
    for name, part in (("signing.pub", "public_key"), ("image.sig", "document")):
        (shell.home / name).write_text(_SIGNED["ssh"]["ed25519"][part])
    return [
        _run_line(line, env, shell.home)
        for line in read_story()
        if not (only_changes and _ONLY_READS.fullmatch(line))
    ]


def _run_line(line: str, env: dict[str, str], home: Path) -> LineResult:
    done = subprocess.run(
        ["/bin/sh", "-c", line],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        env=env, cwd=home, timeout=RUN_TIMEOUT_S,
    )  # fmt: skip
    return LineResult(line, done.returncode, done.stdout, done.stderr)
