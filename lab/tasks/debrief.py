"""Loads debriefs: the background texts that a learner reads after solving an exercise.

Each exercise has a debrief in `debriefs/NAME.toml`. A debrief cites entries of MITRE's CWE and
ATT&CK catalogues by their official ids and titles; docs/design/lab.md#debriefs lists the sources.
"""

from pathlib import Path

import msgspec

_DIRECTORY = Path(__file__).parent / "debriefs"


class Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A reference to a weakness in MITRE's CWE, or to an attack technique in MITRE ATT&CK."""

    id: str
    """The id in MITRE's catalogue, such as CWE-532 or T1552.001."""
    title: str
    note: str = ""
    """How the entry relates to the exercise, if that is not obvious."""

    @property
    def name(self) -> str:
        """The entry's display name, in the form `MITRE CWE-532: TITLE`."""
        catalogue = "MITRE" if self.id.startswith("CWE-") else "MITRE ATT&CK"
        return f"{catalogue} {self.id}: {self.title}"

    @property
    def url(self) -> str:
        """The URL of the entry's page at MITRE."""
        if self.id.startswith("CWE-"):
            return f"https://cwe.mitre.org/data/definitions/{self.id.removeprefix('CWE-')}.html"
        return f"https://attack.mitre.org/techniques/{self.id.replace('.', '/')}/"


class Debrief(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The background text that a learner reads after solving an exercise.

    It explains why the problem occurs in practice, how to prevent it, and what a secrets manager
    does not solve.
    """

    why: str
    prevention: str
    limits: str
    entries: tuple[Entry, ...]

    @property
    def sections(self) -> dict[str, str]:
        """A mapping from each heading of the debrief to the text under that heading."""
        return {
            "Why this happens": self.why,
            "How to prevent it at work": self.prevention,
            "What a secrets manager does not solve": self.limits,
        }


def load_debrief(task_name: str) -> Debrief:
    """Load the background text that is shown after the exercise `task_name` is solved."""
    return msgspec.toml.decode((_DIRECTORY / f"{task_name}.toml").read_bytes(), type=Debrief)
