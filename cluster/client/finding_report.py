"""Sorts and formats the problems that `status` finds, for the command line and the web page."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from strongroom.cluster.client.defaults import DEV_MANAGER
from strongroom.cluster.client.machine_commands import place_fixes
from strongroom.cluster.protocol.api.status import ClusterSummary, Finding, Fix
from strongroom.cluster.protocol.dev_paths import get_dev_directory
from strongroom.cluster.protocol.finding_codes import FAILED_CHANGE, MAY_BEGIN_WITH_NAME, Code

_ORDER: Final = ("cluster", "node", "service", "rollout")
"""The object types whose problems `status` lists first, as they often cause other problems."""
_BEGIN_WITH_WORD: Final = frozenset(Code) - MAY_BEGIN_WITH_NAME
_FOR_PRODUCTION: Final = frozenset({Code.TOO_FEW_MANAGERS, Code.BACKUP_DUE, Code.NODE_MOUNTS_WEAK})


class Problem(Finding):
    """The finding that reports a cause, with the objects of its consequences added."""

    effects: list[str]
    """A sentence for each consequence."""


def select_findings(status: ClusterSummary) -> tuple[list[Problem], str]:
    """Return the status findings to display, and a note if some are hidden (otherwise "").

    Findings with one cause become one problem. Only `strongroom dev` hides findings. Its
    cluster is deliberately weak: for example, it has one manager and no backup. A newcomer could
    not act on warnings about that.
    """
    findings = merge_findings(status["findings"])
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


def merge_findings(findings: Sequence[Finding]) -> list[Problem]:
    """Return one problem for each cause, in the order of the findings."""
    groups: dict[str | int, list[Finding]] = {}
    for place, finding in enumerate(findings):
        groups.setdefault(finding.get("group", place), []).append(finding)
    return [_merge(group) for group in groups.values()]


def _merge(group: Sequence[Finding]) -> Problem:
    """Return the finding that is the group's cause, with the others as its effects.

    Their own advice is left out, as the cause's repair ends them too. The exception is a failed
    change, which may have no finding, or one that lacks a failing service's way forward.
    """
    cause, *effects = sorted(group, key=lambda one: ("cause" in one, not _is_unhealthy(one)))
    is_change = cause.get("group", "").partition("/")[0] == FAILED_CHANGE
    advisers = [cause, *(effect for effect in effects if is_change and _is_unhealthy(effect))]
    fixes: dict[str, Fix] = {}
    for fix in (fix for finding in advisers for fix in finding.get("fixes") or ()):
        fixes.setdefault(fix["command"], fix)
    objects = [named for finding in (cause, *effects) for named in finding.get("objects") or ()]
    return {
        **cause,
        "level": "unhealthy" if any(map(_is_unhealthy, group)) else "weak",
        "objects": [named for at, named in enumerate(objects) if named not in objects[:at]],
        "fixes": list(fixes.values()),
        "effects": _describe_effects(effects),
    }


def _is_unhealthy(finding: Finding) -> bool:
    return finding.get("level") == "unhealthy"


def _describe_effects(effects: Sequence[Finding]) -> list[str]:
    """Return a sentence for each effect, but only one for the services that lack nodes."""
    names, texts = [], []
    for effect in effects:
        if effect.get("code") == Code.SERVICE_LACKS_TASKS and effect["objects"][0]["name"]:
            names.append(effect["objects"][0]["name"])
        else:
            texts.append(describe_finding(effect))
    if names:
        start = f"Services {', '.join(names)} lack" if names[1:] else f"Service {names[0]} lacks"
        texts.insert(0, f"{start} nodes")
    return texts


def format_line(problem: Problem) -> str:
    """Return a problem with its effects and repairs, as one line."""
    fixes = place_fixes(problem.get("fixes", ()))
    repairs = (f"{fix['when']}: `{fix['command']}`" for fix in fixes)
    return ". ".join([problem["why"], *problem["effects"], *repairs])


def sort_findings(findings: Iterable[Problem]) -> list[Problem]:
    """Sort status findings: exposed secrets, then health problems, then security warnings.

    Findings with the same code are grouped together.
    """
    ranked = sorted(findings, key=_rank)
    runs = [(finding.get("level"), finding.get("code") or at) for at, finding in enumerate(ranked)]
    return [ranked[at] for at in sorted(range(len(runs)), key=lambda at: runs.index(runs[at]))]


def _rank(finding: Finding) -> tuple[bool, bool, int]:
    kind = next((affected["kind"] for affected in finding.get("objects") or []), "")
    place = _ORDER.index(kind) if kind in _ORDER else len(_ORDER)
    return not is_exposure(finding), not _is_unhealthy(finding), place


def is_exposure(finding: Finding) -> bool:
    """Return whether a finding is about secrets that an evicted node or a thief may have."""
    return finding.get("code") == Code.SECRET_EXPOSED


def describe_finding(finding: Finding) -> str:
    """Return what a finding says is wrong, without its advice.

    The first letter is capitalised, unless the text might begin with a name such as `web`.
    """
    problem = finding.get("problem") or finding.get("why") or ""
    return capitalise(problem) if finding.get("code") in _BEGIN_WITH_WORD else problem


def capitalise(text: str) -> str:
    """Return a text with a capital first letter."""
    return text[:1].upper() + text[1:]
