"""Runs the commands that `strongroom status` suggests for a problem; see docs/design/advice.md."""

import re
import shlex
import time

from tests.harness.clusters.running import wait_until

_ONLY_SHOWS = re.compile(
    r"strongroom (status|backup lost$|backup rights ls|key unlock ls|sign-on test"
    r"|\w+ (ls|ps|inspect|versions|rotation)\b)"
)
_ON_A_MANAGER = re.compile(r"strongroom (unlock|store|hook add) |.* --admin-socket $")


def list_findings(shell, code):
    return [finding for finding in shell.json("status")["findings"] if finding["code"] == code]


class Advice:
    """The commands that `strongroom status` suggests for the problem with the identifier `code`.

    The constructor waits until that problem is reported. Commands that need an admin socket use
    that of the manager `on`.
    """

    def __init__(self, shell, code, on=None):
        self._shell, self._code, self._manager = shell, code, on
        self.finding = wait_until(self._poll, f"status reports {code}")[0]
        self.commands = [
            *_find_backquoted(self.finding["problem"]),
            *filter(None, [self.finding.get("see")]),
            *(fix["command"] for fix in self.finding.get("fixes", []) if not _needs_unit(fix)),
            *_find_backquoted(self.finding.get("step", "")),
        ]
        self.repairs = [line for line in self.commands if not _ONLY_SHOWS.match(line)]

    def look(self, **placeholders):
        """Run the diagnostic commands that `status` suggests before a fix; return their output."""
        end = self.commands.index(self.repairs[0]) if self.repairs else None
        return "".join(self.type(line, **placeholders) for line in self.commands[:end])

    def follow(self, stdin=b"", **placeholders):
        """Run the suggested commands up to and including the first fix; return its output."""
        self.look(**placeholders)
        return self.type(self.repairs[0], stdin, **placeholders)

    def type(self, line, stdin=b"", **placeholders):
        program, *words = (placeholders.get(word, word) for word in shlex.split(line))
        assert program == "strongroom", line
        if _ON_A_MANAGER.match(f"{line} ") and " --admin-socket /" not in line:
            # A test's manager does not listen at the default path.
            words = [word for word in words if word != "--admin-socket"]
            words += ["--admin-socket", str(self._manager.admin_socket)]
        return self._shell.ok(*words, stdin=stdin)

    def wait_until_gone(self):
        wait_until(lambda: not self._poll(), f"status no longer reports {self._code}")

    def _poll(self):
        time.sleep(0.5)  # in the simulation, each request costs more than the wait
        return list_findings(self._shell, self._code)


def _needs_unit(fix):
    """A test's processes have no units; `tests/processes/e2e/test_lab.py` types these commands."""
    return fix["command"].startswith(("systemctl ", "journalctl "))


def _find_backquoted(text):
    return re.findall("`([^`]+)`", text)
