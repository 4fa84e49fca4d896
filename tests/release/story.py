"""What operators typed (`story-VERSION.sh`), command by command, and what each was told."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.release.releases import Release, Site
from tests.support.command_line import RUN_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class Told:
    """One line and what came of it."""

    line: str
    code: int
    stdout: str
    stderr: str


def lines(release: Release) -> list[str]:
    """Return the commands for what a release introduced, in order."""
    text = Path(__file__).with_name(f"story-{release}.sh").read_text().replace("\\\n", "")
    return [line for line in text.splitlines() if line and not line.startswith("#")]


def tell(site: Site, *stories: Release) -> list[Told]:
    """Type the stories of some releases in the admin's shell."""
    shell, manager = site.admin, site.cluster.managers[0]
    env = {
        **shell.env,
        "PATH": f"{shell.release.scripts}:{shell.env['PATH']}",
        "JOIN": manager.join,
        "SOCKET": str(manager.admin_socket),
    }
    return [_type(line, env, shell.home) for story in stories for line in lines(story)]


def _type(line: str, env: dict[str, str], home: Path) -> Told:
    done = subprocess.run(
        ["/bin/sh", "-c", line],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        env=env, cwd=home, timeout=RUN_TIMEOUT_S,
    )  # fmt: skip
    return Told(line, done.returncode, done.stdout, done.stderr)
