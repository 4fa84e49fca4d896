"""Sorts and formats the problems that `status` finds, for the command line and the web page.

Managers before 0.5.0 describe a problem only in the single text field `why`, which is shown
unchanged.
"""

from collections.abc import Iterable
from typing import Final

from strongroom.cluster.client.defaults import DEV_MANAGER
from strongroom.cluster.protocol.api.status import ClusterSummary, Finding
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.finding_codes import MAY_BEGIN_WITH_NAME, Code

_ORDER: Final = ("cluster", "node", "service", "rollout")
"""The object types whose problems `status` lists first, as they often cause other problems."""
_BEGIN_WITH_WORD: Final = frozenset(Code) - MAY_BEGIN_WITH_NAME
_FOR_PRODUCTION: Final = frozenset({Code.TOO_FEW_MANAGERS, Code.BACKUP_DUE, Code.NODE_MOUNTS_WEAK})


def select_findings(status: ClusterSummary) -> tuple[list[Finding], str]:
    """Return the status findings to display, and a note if some are hidden (otherwise "").

    Only `strongroom dev` hides findings. Its cluster is deliberately weak: for example, it has one
    manager and no backup. A newcomer could not act on warnings about that.
    """
    findings = status["findings"]
    managers = [manager.get("name") for manager in status["managers"]]
    if not get_dev_directory() or managers != [DEV_MANAGER]:
        return findings, ""
    shown = [finding for finding in findings if finding.get("code") not in _FOR_PRODUCTION]
    return shown, (
        "This cluster is temporary, so advice for production is left out; see "
        "`strongroom status --format table`."
    )


def sort_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Sort status findings: exposed secrets, then health problems, then security warnings.

    Findings with the same code are grouped together.
    """
    ranked = sorted(findings, key=_rank)
    runs = [(finding.get("level"), finding.get("code") or at) for at, finding in enumerate(ranked)]
    return [ranked[at] for at in sorted(range(len(runs)), key=lambda at: runs.index(runs[at]))]


def _rank(finding: Finding) -> tuple[bool, bool, int]:
    kind = next((affected["kind"] for affected in finding.get("objects") or []), "")
    place = _ORDER.index(kind) if kind in _ORDER else len(_ORDER)
    return not is_exposure(finding), finding.get("level") != "unhealthy", place


def is_exposure(finding: Finding) -> bool:
    """Return whether a finding is about secrets that an evicted node or a thief may have."""
    return finding.get("code") == Code.SECRET_EXPOSED


def describe_problem(finding: Finding) -> str:
    """Return the text of a problem that `status` has found.

    The first letter is capitalised, unless the text might begin with a name such as `web`.
    """
    problem = finding.get("problem") or finding.get("why") or ""
    return capitalise(problem) if finding.get("code") in _BEGIN_WITH_WORD else problem


def capitalise(text: str) -> str:
    """Return a text with a capital first letter."""
    return text[:1].upper() + text[1:]
