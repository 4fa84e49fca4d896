"""Sorts and formats the problems that `status` finds, for the command line and the web page."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from strongroom.cluster.client.defaults import DEV_MANAGER
from strongroom.cluster.protocol.api.status import ClusterSummary, Finding, Fix
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.finding_codes import MAY_BEGIN_WITH_NAME, Code

_ORDER: Final = ("cluster", "node", "service", "rollout")
"""The object types whose problems `status` lists first, as they often cause other problems."""
_BEGIN_WITH_WORD: Final = frozenset(Code) - MAY_BEGIN_WITH_NAME
_FOR_PRODUCTION: Final = frozenset({Code.TOO_FEW_MANAGERS, Code.BACKUP_DUE, Code.NODE_MOUNTS_WEAK})


def select_findings(status: ClusterSummary) -> tuple[list[Finding], str]:
    """Return the status findings to display, and a note if some are hidden (otherwise "").

    The findings about one failed change become one. Only `strongroom dev` hides findings. Its
    cluster is deliberately weak: for example, it has one manager and no backup. A newcomer could
    not act on warnings about that.
    """
    findings = _merge_by_change(status["findings"])
    managers = [manager.get("name") for manager in status["managers"]]
    if not get_dev_directory() or managers != [DEV_MANAGER]:
        return findings, ""
    shown = [finding for finding in findings if finding.get("code") not in _FOR_PRODUCTION]
    return shown, (
        "This cluster is temporary, so advice for production is left out; see "
        "`strongroom status --format table`."
    )


def count_nodes(status: ClusterSummary) -> Mapping[str, int] | None:
    """Return the number of nodes in each state, or None if the manager does not know it.

    Without a majority, a manager has only the last recorded states, which may be outdated.
    """
    is_cut_off = any(finding.get("code") == Code.NO_MAJORITY for finding in status["findings"])
    return None if is_cut_off else status.get("nodes")


def _merge_by_change(findings: Sequence[Finding]) -> list[Finding]:
    """Merge the findings that one failed change has caused, so that it counts as one problem.

    A wrong value crashes each service that uses it, and also pauses its rollout. All those findings
    offer the same rollback. A failing service without one belongs to its own paused update.
    """
    keys = [_find_rollback(finding) or place for place, finding in enumerate(findings)]
    paused = {
        _find_service(finding): key
        for finding, key in zip(findings, keys, strict=True)
        if finding.get("code") == Code.ROLLOUT_PAUSED and _find_service(finding)
    }
    groups: dict[str | int, list[Finding]] = {}
    for finding, key in zip(findings, keys, strict=True):
        is_unexplained = finding.get("code") == Code.SERVICE_FAILING and isinstance(key, int)
        cause = paused.get(_find_service(finding), key) if is_unexplained else key
        groups.setdefault(cause, []).append(finding)
    return [_merge(group) if group[1:] else group[0] for group in groups.values()]


def _find_rollback(finding: Finding) -> str:
    commands = (fix["command"] for fix in finding.get("fixes") or ())
    return next((line for line in commands if line.split()[2:3] == ["rollback"]), "")


def _find_service(finding: Finding) -> str:
    objects = finding.get("objects") or ()
    return next((named["name"] for named in objects if named["kind"] == "service"), "")


def _merge(group: Sequence[Finding]) -> Finding:
    fixes: dict[str, Fix] = {}
    for fix in (fix for finding in group for fix in finding.get("fixes") or ()):
        fixes.setdefault(fix["command"], fix)
    objects = [named for finding in group for named in finding.get("objects") or ()]
    return {
        **group[0],
        "problem": ". ".join(map(describe_problem, group)),
        "objects": [named for at, named in enumerate(objects) if named not in objects[:at]],
        "fixes": list(fixes.values()),
    }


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
