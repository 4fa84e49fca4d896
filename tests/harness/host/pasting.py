"""Runs a command on a terminal, as a person who saves a new unlock key and pastes it back."""

import os
import re
import select
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from tests.harness.host.machines import RUN_TIMEOUT_S

KEY: Final = r"SRUNLK-1(?:-\w{7}){8}"
_ESCAPES: Final = re.compile(r"\r|\x1b\[[0-9;?]*[A-Za-z]")


class Screen(NamedTuple):
    """The exit code of a command, and both of its streams as its terminal showed them."""

    code: int
    text: str

    @property
    def key(self) -> str:
        """The new unlock key that was shown, or ""."""
        return next(iter(re.findall(KEY, self.text)), "")


def with_terminal(command: str) -> str:
    """Return a shell line that runs `command` on a pseudo-terminal of its own."""
    return f"script -qec {shlex.quote(command)} /dev/null"


def reply_to_prompts(
    argv: Sequence[str],
    *,
    unlock: str = "person",
    key: str = "",
    copy: Callable[[str], str] = str,
    **options: Any,
) -> Screen:
    """Run `argv`, which starts a line of `with_terminal`, and reply to each prompt as it appears.

    `unlock` says who unlocks the manager. A prompt for an unlock key gets `copy` of the key that
    the command has shown, or `key` if it has shown none. `options` are those of `Popen`.
    """
    received, replied_at, deadline_s = b"", 0, time.monotonic() + RUN_TIMEOUT_S
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, bufsize=0, **options) as process:
        assert process.stdin
        assert process.stdout
        try:
            while True:
                text = _ESCAPES.sub("", received.decode(errors="replace"))
                replies = {
                    "person or systemd? ": lambda: unlock,
                    "Unlock key: ": lambda text=text: copy(Screen(0, text).key or key),
                }
                for prompt, reply in replies.items():
                    if text[replied_at:].endswith(prompt):
                        replied_at = len(text)
                        process.stdin.write(f"{reply()}\n".encode())
                left_s = max(0, deadline_s - time.monotonic())
                assert select.select([process.stdout], [], [], left_s)[0], text
                if not (part := os.read(process.stdout.fileno(), 65_536)):
                    return Screen(process.wait(RUN_TIMEOUT_S), text)
                received += part
        finally:
            process.kill()
