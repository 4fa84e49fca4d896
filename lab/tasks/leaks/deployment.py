"""One run of the learner's `shop/`: what it is given, what it makes public, and what fails."""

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
    """Return the platform's secret store, which the learner writes with `set-key`."""
    return layout.private / "stored-key"


@dataclass(slots=True)
class Deployment:
    """A task's `deploy` function fills in `public` and `faults`."""

    lab: Lab
    variant: str
    public: dict[str, str] = field(default_factory=dict)
    """What strangers can read, by file name."""
    faults: list[str] = field(default_factory=list)
    """What does not work."""
    revoked: list[str] = field(default_factory=list)
    """While the stored key is revoked: the keys that show where its successor would leak."""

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
        """Record a fault, unless the learner has revoked first and so accepted an outage."""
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
