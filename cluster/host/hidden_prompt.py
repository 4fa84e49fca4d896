"""Reads a secret from the terminal without echo, and without ever truncating pasted text.

`getpass` is unsafe for pasted text. The kernel truncates a long line. Extra lines can be lost, or
even reach the shell and its history. This module therefore does its own line editing, and reads a
paste to its end.

Most terminals mark the end of a paste (xterm's "bracketed paste"). On other terminals, a pause in
the input counts as the end.
"""

import os
import re
import select
import signal
import sys
import termios
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from strongroom.cluster.host.written_files import is_whole_credential
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

# The pause that ends the input.
LINE_PAUSE_S: Final = 0.3
PASTE_PAUSE_S: Final = 2.0
MARKED_PASTE_PAUSE_S: Final = 30.0

_MARKS_ON, _MARKS_OFF = b"\x1b[?2004h", b"\x1b[?2004l"
_PASTE_START, _PASTE_END = b"\x1b[200~", b"\x1b[201~"
_LINE_ENDS: Final = (b"\r", b"\n")
_INPUT_MODES, _LOCAL_MODES, _KEYS = 0, 3, 6  # in the result of `tcgetattr`
_CHUNK: Final = 4096
_SIGNAL_CHECK_S: Final = 0.05


def read_lines(
    prompts: Sequence[str], advice: str, *, takes_credential: bool = False, marks_paste: bool = True
) -> list[SecretBytes]:
    """Read one line without echo for each of `prompts`, and return the lines in UTF-8.

    An empty line skips the remaining prompts. Raises InvalidRequest if a paste is incomplete or has
    too many lines. `advice` is appended to that error's message.

    With `takes_credential`, a whole key or token ends the last prompt at once: it cannot have been
    cut, and a script may already be sending its next command. Without `marks_paste`, no escape
    sequence is written, so only a pause shows the end of a paste.
    """
    lines: list[SecretBytes] = []
    with _open_keyboard(marks_paste=marks_paste) as keyboard:
        # Input from before the prompt was echoed, and may be cut.
        if keyboard.peek(0):
            keyboard.read_rest()
        for prompt in prompts:
            line = keyboard.read_line(f"\n{prompt}" if lines else prompt)
            lines.append(SecretBytes(os.fsdecode(line).encode("utf-8", "surrogateescape")))
            is_last = len(lines) == len(prompts)
            if takes_credential and is_last and is_whole_credential(os.fsdecode(line)):
                if keyboard.is_pasting:
                    keyboard.read_rest()  # or the shell would run it
                return lines
            keyboard.wait_for_more(line)
            if not line:
                break
        if keyboard.is_pasting or keyboard.peek(0):
            is_whole = not keyboard.read_rest().strip() and not keyboard.is_pasting
            if not is_whole:
                raise InvalidRequest(
                    f"the prompt takes one line, so the input was discarded; {advice}"
                )
    return lines


@contextmanager
def hiding_input() -> Iterator[None]:
    """Turn off the echo of the terminal on standard input while the block lasts.

    Unlike `read_lines`, this discards no input from before or after the prompt. The kernel edits
    the line, so use it only for short input that can be checked, such as a token.
    """
    before, hidden = termios.tcgetattr(sys.stdin), termios.tcgetattr(sys.stdin)
    hidden[_LOCAL_MODES] = hidden[_LOCAL_MODES] & ~termios.ECHO | termios.ECHONL

    def hide(*_signal: object) -> None:
        termios.tcsetattr(sys.stdin, termios.TCSANOW, hidden)

    handler = signal.signal(signal.SIGCONT, hide)  # after Ctrl-Z, the shell turns the echo on again
    try:
        hide()
        yield
    finally:
        signal.signal(signal.SIGCONT, handler)
        with suppress(termios.error):  # a hang-up
            termios.tcsetattr(sys.stdin, termios.TCSANOW, before)


def read_rest_of_paste() -> bytes:
    """Read and return any pasted text that is still waiting at the terminal.

    Call this after reading a line, in case the user pasted several lines.
    """
    with _open_keyboard() as keyboard:
        return keyboard.read_rest()


class _Keyboard:
    """The input of a terminal whose echo and line editing are off."""

    def __init__(self, source: int, screen: int, keys: Sequence[bytes]) -> None:
        self.is_pasting = False
        """Whether the terminal has marked the start of a paste, but not yet its end."""
        self._source, self._screen, self._keys = source, screen, keys
        self._unread = bytearray()

    def read_line(self, prompt: str) -> bytes:
        """Show `prompt` and read one line."""
        os.write(self._screen, prompt.encode())
        return self._edit_line()

    def wait_for_more(self, line: bytes) -> None:
        """Wait briefly after `line` in case more pasted text follows, and skip empty lines."""
        pause_s = PASTE_PAUSE_S if line.startswith(b"-----BEGIN ") else LINE_PAUSE_S
        while self.peek(pause_s) in {*_LINE_ENDS, self._keys[termios.VEOF]}:
            self._take()

    def read_rest(self) -> bytes:
        """Read and return all remaining input, until the terminal has been silent for a moment."""
        rest, pause_s = bytearray(), LINE_PAUSE_S
        while self.peek(pause_s):
            rest += (key := self._take())
            if not self.is_pasting and not key.isspace():
                pause_s = PASTE_PAUSE_S
        return bytes(rest)

    def peek(self, pause_s: float | None) -> bytes:
        """Return the next input byte without consuming it, skipping bracketed-paste markers.

        Returns b"" if the terminal is closed or nothing arrives within `pause_s` seconds. During a
        bracketed paste, a longer timeout applies.
        """
        unread, marks = self._unread, (_PASTE_START, _PASTE_END)
        while True:
            if unread.startswith(marks):
                self.is_pasting = unread.startswith(_PASTE_START)
                del unread[: len(_PASTE_START)]
                continue
            # Nothing has arrived yet, or only what may be the beginning of a mark.
            needs_more = any(mark.startswith(unread) for mark in marks)
            if not needs_more or not self._receive(pause_s):
                return bytes(unread[:1])

    def _receive(self, pause_s: float | None) -> bool:
        if self.is_pasting and pause_s:
            pause_s = MARKED_PASTE_PAUSE_S
        # A signal that arrives just before `select` does not interrupt it. In an endless wait, the
        # handler that turns the echo off after Ctrl-Z would not run until a line was typed.
        while pause_s is None and not select.select([self._source], [], [], _SIGNAL_CHECK_S)[0]:
            pass
        received = b""
        if select.select([self._source], [], [], pause_s)[0]:
            with suppress(OSError):  # a hang-up
                received = os.read(self._source, _CHUNK)
        self._unread += received
        return bool(received)

    def _take(self, pause_s: float | None = 0) -> bytes:
        if not (key := self.peek(pause_s)):
            raise InvalidRequest("the terminal was closed before the end of the line")
        del self._unread[0]
        return key

    def _edit_line(self) -> bytes:
        """Read a line, applying editing keys such as Backspace unless they were pasted."""
        line, previous, keys = bytearray(), b"", self._keys
        while (key := self._take(None)) not in _LINE_ENDS:
            if self.is_pasting or key == b"\0":  # a disabled editing key has this code
                line += key
            elif key == keys[termios.VEOF]:
                if not line or key == previous:
                    break
            elif key == keys[termios.VERASE]:
                line[:] = os.fsencode(os.fsdecode(bytes(line))[:-1])
            elif key == keys[termios.VWERASE]:
                backwards = os.fsdecode(bytes(line))[::-1]
                line[:] = os.fsencode(re.sub(r"^\W*\w*", "", backwards)[::-1])
            elif key == keys[termios.VKILL]:
                line.clear()
            elif key == keys[termios.VLNEXT]:
                line += self._take(None)
            elif key != keys[termios.VREPRINT]:
                line += key
            previous = key
        return bytes(line)


@contextmanager
def _open_keyboard(*, marks_paste: bool = True) -> Iterator[_Keyboard]:
    """Turn off echo and line editing, and turn on bracketed paste, while the block lasts."""
    with ExitStack() as cleanup:
        try:
            source = screen = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
            cleanup.callback(os.close, source)
        except OSError:  # no controlling terminal, as under `su -c`
            source, screen = sys.stdin.fileno(), sys.stderr.fileno()
        is_dumb = os.environ.get("TERM", "") in {"", "dumb"}
        can_mark = marks_paste and os.isatty(screen) and not is_dumb
        before, hidden = termios.tcgetattr(source), termios.tcgetattr(source)
        hidden[_INPUT_MODES] &= ~termios.IXON
        hidden[_LOCAL_MODES] &= ~(termios.ECHO | termios.ICANON | termios.IEXTEN)
        hidden[_LOCAL_MODES] |= termios.NOFLSH  # Ctrl-C must not drop the mark that ends a paste
        hidden[_KEYS][termios.VMIN], hidden[_KEYS][termios.VTIME] = 1, 0

        def hide(*_signal: object) -> None:
            termios.tcsetattr(source, termios.TCSANOW, hidden)
            if can_mark:
                os.write(screen, _MARKS_ON)

        def restore() -> None:
            with suppress(OSError, termios.error):  # a hang-up
                termios.tcsetattr(source, termios.TCSAFLUSH, before)
                os.write(screen, (_MARKS_OFF if can_mark else b"") + b"\n")

        cleanup.callback(restore)
        hide()
        # After Ctrl-Z, the shell turns the echo on again.
        cleanup.callback(signal.signal, signal.SIGCONT, signal.signal(signal.SIGCONT, hide))
        keyboard = _Keyboard(source, screen, before[_KEYS])
        try:
            yield keyboard
        except KeyboardInterrupt:
            keyboard.read_rest()
            raise
