"""Simulates a deployment of the learner's `shop/`, and collects its public output and faults."""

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
    """Return the file that simulates a secret store; the learner writes it with `set-key`."""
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
    """Revoked keys to search the output for; empty while the stored key is valid.

    Wherever a revoked key appears, its replacement would leak too.
    """

    @property
    def shop(self) -> Path:
        """The learner's repository."""
        return self.lab.layout.task / "shop"

    @property
    def key(self) -> str:
        """The key in the platform's secret store."""
        return stored_key(self.lab.layout).read_text()

    def read_shop(self) -> dict[str, bytes]:
        """Return the repository's files by name."""
        found = sorted(file for file in self.shop.rglob("*") if file.is_file())
        return {str(file.relative_to(self.shop)): file.read_bytes() for file in found}

    def render(self, name: str) -> str:
        """Return a file of the repository, with `$API_KEY` and `$API_URL` filled in."""
        template = Template((self.shop / name).read_text(errors="replace"))
        return template.safe_substitute(API_KEY=self.key, API_URL=self.lab.third_party_url)

    def record_failed_payment(self, fault: str) -> None:
        """Record a fault, unless the stored key is revoked and payments are expected to fail."""
        if not self.revoked:
            self.faults.append(fault)

    @contextmanager
    def expecting_payment(self, payer: str) -> Iterator[None]:
        """Record a fault unless the third party accepts a call during the block."""
        before = provider.count_accepted(self.lab)
        yield
        if provider.count_accepted(self.lab) == before:
            self.record_failed_payment(f"the third party accepts no payment from {payer}")

    def run(
        self, command: Sequence[str], variables: Mapping[str, str], directory: Path | None = None
    ) -> Done:
        """Run a program in the repository or another directory, and end all that it has started."""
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
        """Send a POST to `server.py` through CGI; return the status, or 0, and the output."""
        path, _, query = address.partition("?")
        request = {"REQUEST_METHOD": "POST", "PATH_INFO": path, "QUERY_STRING": query}
        done = self.run([PYTHON, "-B", "server.py"], {**request, **variables})
        status = re.search(r"^Status: (\d{3})", done.stdout, re.MULTILINE)
        return int(status[1]) if status else 0, done
