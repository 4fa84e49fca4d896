"""Runs a sample application under systemd, and checks its log for failed logins and reads."""

import re
import time
from pathlib import Path
from typing import NamedTuple

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section


class Attempt(NamedTuple):
    kind: str
    run: str
    start_s: float
    end_s: float
    has_failed: bool
    result: str
    """The role that the password belongs to, or the error."""

    def is_excused_by(self, down_s, up_s):
        """Return whether this failed attempt to log in or read a secret can be blamed on an outage
        between the times `down_s` and `up_s`. If the database rejected the password, the outage is
        never to blame.
        """
        is_cut_off = re.search("timeout expired|Network is unreachable", self.result)
        return self.end_s > down_s and self.start_s < up_s and (self.kind == "get" or is_cut_off)


class Application:
    """A sample application on a test machine, which logs in to a database over and over with a
    password from Strongroom.

    If `restarted` is true, it gets the password in an environment variable, and is restarted
    whenever the password is rotated.
    """

    def __init__(self, machine, *, restarted=False):
        self.machine, self._restarted = machine, restarted
        self._kinds = ["login"] if restarted else ["login", "get"]
        self._since_s = 0.0
        (unit,) = re.findall(
            r"```ini\n(.*?)```", read_section(PAGES, "install#a-services-unit"), re.DOTALL
        )
        if restarted:
            unit = unit.replace("web --", "worker --secrets-as-env --restart-on-change --")
        machine.ok("sudo tee /etc/systemd/system/web.service", unit.encode())
        program = Path(__file__).with_suffix(".sh").read_bytes()
        machine.ok("cat > web && sudo install web /usr/local/bin/", program)
        machine.ok("sudo install -m 666 /dev/null /var/log/application")
        machine.ok("sudo systemctl enable --now web")

    def wait_for_success(self, old_roles=()):
        """Wait until the application next succeeds at logging in to the database and, if it uses
        `strongroom-agent get`, at fetching its credentials. Attempts that use one of the outdated
        database users in `old_roles` do not count.
        """
        now_s = time.time()

        def has_succeeded():
            good = (attempt for attempt in self._read(now_s) if not attempt.has_failed)
            kinds = {attempt.kind for attempt in good if attempt.result not in old_roles}
            return kinds == set(self._kinds)

        wait_until(
            has_succeeded, f"the application on {self.machine.name} has a password that works"
        )

    def judge_from_recovery(self):
        self.wait_for_success()
        self._since_s = time.time()

    def check_attempts(self):
        """Assert that all of the application's database logins and secret reads since the previous
        call succeeded, except during a known outage. Return how many were checked.
        """
        attempts = self._read(self._since_s)
        outages = {"get": self._read_agent_outage(), "login": self.machine.moved_s}
        failures = [
            attempt
            for attempt in attempts
            if attempt.has_failed and not attempt.is_excused_by(*outages[attempt.kind])
        ]
        assert not failures, (self.machine.name, len(failures), failures[:3], outages)
        assert self._restarted or len({attempt.run for attempt in attempts}) == 1, "it restarted"
        # The last attempts are judged again, so none that is under way is missed.
        self._since_s = min({attempt.kind: attempt.start_s for attempt in attempts}.values())
        return len(attempts)

    def _read(self, since_s):
        lines = (self.machine.disk / "var/log/application").read_text().split("\n")[:-1]
        return [
            Attempt(kind, run, float(start), float(end), status != "0", result)
            for kind, run, start, end, status, result in (line.split(" ", 5) for line in lines)
            if float(start) >= since_s
        ]

    def _read_agent_outage(self):
        """Return the start and end of the agent's latest downtime as Unix times, according to
        systemd.
        """
        down_us, up_us = (
            int(
                self.machine.ok(
                    f"systemctl show -P Active{edge}TimestampMonotonic strongroom-agent"
                )
            )
            for edge in ("Exit", "Enter")
        )
        boot_s = time.time() - time.monotonic()
        return boot_s + (down_us or up_us) / 1e6, boot_s + up_us / 1e6
