"""Run the lab's sample external API, with a rotation hook that changes its credentials."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports

ROOT = Path(__file__).resolve().parents[3]
API = ROOT / "lab" / "apps" / "third_party_api.py"
HOOK = """#!/bin/sh
# Notes each call without its value, then holds it up as long as the test wants.
call=$(cat)
told='s/.*"operation":"\\([a-z0-9]*\\)","action":"\\([a-z]*\\)".*/\\1 \\2/'
echo "$call" | sed "$told" >> {base}/calls
action=$(tail -n 1 {base}/calls | cut -d' ' -f2)
while [ -e {base}/hold-$action ]; do sleep 0.05; done
echo "$call" | {python} -I {api} hook {base}/console
"""


class CredentialIssuer:
    """A sample external API that requires credentials, with a hook script that rotates them.

    Tests can pause the hook at any step of a rotation.
    """

    def __init__(self, base: Path) -> None:
        self.base = base
        self.hooks = base / "hooks"
        (self.port,) = find_free_ports(1)
        self.socket = str(base / "console")

    def write_hook(self) -> None:
        self.hooks.mkdir(mode=0o755)
        hook = self.hooks / "party"
        hook.write_text(HOOK.format(base=self.base, python=sys.executable, api=API))
        hook.chmod(0o755)

    @contextlib.contextmanager
    def serve(self) -> Iterator[None]:
        child = subprocess.Popen([sys.executable, "-I", API, "serve", str(self.port), self.socket])
        try:
            wait_until(lambda: Path(self.socket).exists(), "the third party serves")
            yield
        finally:
            child.kill()
            child.wait()

    def run_console(self, *words: str) -> str:
        argv = [sys.executable, "-I", str(API), words[0], self.socket, *words[1:]]
        return subprocess.check_output(argv, text=True)

    def list_calls(self) -> list[str]:
        """Return the operation id and action of each call of the rotation hook so far."""
        path = self.base / "calls"
        return path.read_text().splitlines() if path.exists() else []

    def wait_for_call(self, call: str, times: int = 1) -> None:
        wait_until(lambda: self.list_calls().count(call) >= times, f"the hook is told: {call}")

    def hold(self, action: str) -> None:
        (self.base / f"hold-{action}").touch()

    def release(self, action: str) -> None:
        (self.base / f"hold-{action}").unlink()
