"""A custom rotation hook as a third party would write it, and the credentials it sets."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

_PROGRAM: Final = """#!/usr/bin/python3 -I
import base64, json, pathlib, sys

call = json.load(sys.stdin)
accepted = pathlib.Path(__file__).parent.with_name("accepted")


def entry(version):
    return accepted / base64.b64decode(version["value"]).hex()


if call["action"] == "prepare":
    entry(call).touch()
elif call["action"] == "confirm":
    sys.exit(not entry(call).exists())
elif call["action"] == "retire":
    entry(call["previous"]).unlink(missing_ok=True)
elif call["action"] == "rollback":
    entry(call).unlink(missing_ok=True)
elif call["action"] != "test":
    sys.exit("unknown action")
"""


@dataclass(frozen=True, slots=True)
class CredentialServer:
    """A fake external server and its rotation hook, which keep valid credentials in files."""

    base: Path

    def install(self) -> tuple[str, ...]:
        """Install the rotation hook, with `initial` as a valid credential; return the managers'
        flags.
        """
        hooks = self.base / "hooks"
        hooks.mkdir(0o700)
        (hooks / "party").touch(0o700)
        (hooks / "party").write_text(_PROGRAM)
        (self.base / "accepted").mkdir()
        (self.base / "accepted" / b"initial".hex()).touch()
        return "--hook-directory", str(hooks)

    def accepted(self) -> set[bytes]:
        """Return the credentials that are valid now."""
        return {bytes.fromhex(path.name) for path in (self.base / "accepted").iterdir()}
