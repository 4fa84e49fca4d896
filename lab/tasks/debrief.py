"""What a learner reads after solving a task. Each task has one in `debriefs/NAME.toml`.

The ids and titles of the entries are MITRE's; docs/design/lab.md#debriefs has their sources.
"""

from pathlib import Path

import msgspec

_DIRECTORY = Path(__file__).parent / "debriefs"


class Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A weakness in CWE, or an attacker's technique in ATT&CK."""

    id: str
    """The id in MITRE's catalogue, such as CWE-532 or T1552.001."""
    title: str
    note: str = ""
    """How the entry relates to the exercise, if that is not obvious."""

    @property
    def name(self) -> str:
        """The catalogue, the id and the title."""
        catalogue = "MITRE" if self.id.startswith("CWE-") else "MITRE ATT&CK"
        return f"{catalogue} {self.id}: {self.title}"

    @property
    def url(self) -> str:
        """The URL of the entry's page at MITRE."""
        if self.id.startswith("CWE-"):
            return f"https://cwe.mitre.org/data/definitions/{self.id.removeprefix('CWE-')}.html"
        return f"https://attack.mitre.org/techniques/{self.id.replace('.', '/')}/"


class Debrief(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The text shown after an exercise: its real-world causes, prevention and limits."""

    why: str
    prevention: str
    limits: str
    entries: tuple[Entry, ...]

    @property
    def sections(self) -> dict[str, str]:
        """The paragraphs, by their headings."""
        return {
            "Why this happens": self.why,
            "How to prevent it at work": self.prevention,
            "What a secrets manager does not solve": self.limits,
        }


def load_debrief(task_name: str) -> Debrief:
    """Return a task's debrief."""
    return msgspec.toml.decode((_DIRECTORY / f"{task_name}.toml").read_bytes(), type=Debrief)
