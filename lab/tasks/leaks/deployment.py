"""Simulates deploying the application in `shop/`, which the learner edits during an exercise.

A deployment collects the files that become public, and the problems to report to the learner.
"""

import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from string import Template

from strongroom.lab.machine.layout import PYTHON, Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import provider
from strongroom.lab.terminal.shell import Done, environment_of

_TIMEOUT_S = 20
_OUTPUT_LIMIT = 1 << 16


def stored_key(layout: Layout) -> Path:
    """Return the path of the file that simulates a secret store for the shop's API key.

    The learner changes this file with the command `set-key`.
    """
    return layout.private / "stored-key"


@dataclass(slots=True)
class Deployment:
    """One simulated deployment. The exercise's `deploy` function fills in its results."""

    lab: Lab
    variant: str
    public: dict[str, str] = field(default_factory=dict)
    """The content of each file that the deployment makes public, by name."""
    faults: list[str] = field(default_factory=list)
    """The problems to report to the learner."""
    revoked: list[str] = field(default_factory=list)
    """Revoked API keys that still count as a leak if the deployment publishes them.

    The list is empty unless the learner deploys with a revoked key. An application that leaks this
    key would also leak its replacement.
    """

    @property
    def shop(self) -> Path:
        """The directory with the shop application's source files, which the learner edits."""
        return self.lab.layout.task / "shop"

    @property
    def key(self) -> str:
        """The API key that the deployed application gets from the simulated secret store."""
        return stored_key(self.lab.layout).read_text()

    def read_shop(self) -> dict[str, bytes]:
        """Return the content of every file in the learner's `shop/` directory, by relative path."""
        found = sorted(file for file in self.shop.rglob("*") if file.is_file())
        return {str(file.relative_to(self.shop)): file.read_bytes() for file in found}

    def render(self, name: str) -> str:
        """Return the text of `name` in `shop/`, with `$API_KEY` and `$API_URL` expanded."""
        template = Template((self.shop / name).read_text(errors="replace"))
        return template.safe_substitute(API_KEY=self.key, API_URL=self.lab.third_party_url)

    def record_failed_payment(self, fault: str) -> None:
        """Report a failed payment to the learner, with `fault` as the message.

        Does nothing if the learner deployed with a revoked key, since payments must then fail.
        """
        if not self.revoked:
            self.faults.append(fault)

    @contextmanager
    def expecting_payment(self, payer: str) -> Iterator[None]:
        """Check that the code in the `with` block makes a payment through the third party's API.

        A missing payment is reported to the learner, unless the deployed key is revoked. `payer`
        names the program in that report.
        """
        before = provider.count_accepted(self.lab)
        yield
        if provider.count_accepted(self.lab) == before:
            self.record_failed_payment(f"the third party accepts no payment from {payer}")

    def run(
        self, command: Sequence[str], variables: Mapping[str, str], directory: Path | None = None
    ) -> Done:
        """Run one of the learner's programs, and return its exit status and output.

        `variables` are extra environment variables. The working directory is `directory`, by
        default `shop/`. Background processes that the program started are killed afterwards.
        """
        layout = self.lab.layout
        environment = environment_of(layout.programs, layout.config, "")
        environment |= {"API_URL": self.lab.third_party_url, **variables}
        # Not pipes: a process in the background would keep them open.
        with (
            tempfile.TemporaryFile("w+", errors="replace", dir=layout.private) as output,
            tempfile.TemporaryFile("w+", errors="replace", dir=layout.private) as errors,
        ):
            process = subprocess.Popen(
                command,
                cwd=directory or self.shop,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                start_new_session=True,
            )
            try:
                process.wait(_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self.faults.append(f"a program of the shop did not end in {_TIMEOUT_S} seconds")
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            output.seek(0)
            errors.seek(0)
            return Done(process.wait(), output.read(_OUTPUT_LIMIT), errors.read(_OUTPUT_LIMIT))

    def request(self, address: str, variables: Mapping[str, str]) -> tuple[int, Done]:
        """Simulate a POST request to the shop, by running its `server.py` as a CGI script.

        `address` is the URL's path and query. `variables` are extra environment variables. Return
        the HTTP status (0 if the script printed none), and the result of the process.
        """
        path, _, query = address.partition("?")
        request = {"REQUEST_METHOD": "POST", "PATH_INFO": path, "QUERY_STRING": query}
        done = self.run([PYTHON, "-B", "server.py"], {**request, **variables})
        status = re.search(r"^Status: (\d{3})", done.stdout, re.MULTILINE)
        return int(status[1]) if status else 0, done
