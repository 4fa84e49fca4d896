"""Builds *findings*, the problems that `strongroom status` reports. Pure.

Three fields of a finding need care:

- `why` is the message: the problem, the suggested action, and a command that shows details.
- `fixes` lists suggested commands. One that must be typed on a certain machine belongs here, and
  never into the message: only a fix says where, and whether it needs root (see `machine_fixes`).
- `objects` lists the affected objects, such as secrets and nodes. Include only objects that the
  message names, so that the list discloses nothing extra.
"""

import shlex
from typing import Final

from strongroom.cluster.control.policy import Principal, Role, sees_all
from strongroom.cluster.protocol.api.status import Finding, FindingObject, Fix
from strongroom.cluster.protocol.finding_codes import Code

ASK_AN_ADMIN: Final = "an admin sees which"
"""The hint that `status` prints when a problem affects objects that the operator cannot see."""


def sees_nodes(principal: Principal) -> bool:
    """Return whether findings may name nodes to `principal`, and offer commands for them."""
    return sees_all(principal) or principal.role is Role.LOCAL_ROOT


def about(kind: str, name: str = "") -> FindingObject:
    """Return an entry for a finding's `objects` field, such as `about("node", "web-1")`.

    Omit `name` to refer to the whole list of objects of that kind.
    """
    return {"kind": kind, "name": name}


def unhealthy(
    code: Code, problem: str, *objects: FindingObject, step: str = "", see: str = ""
) -> Finding:
    """Return a `status` finding for something that is failing now.

    `step` is the suggested action. `see` is a command that shows details, without the leading
    `strongroom`.
    """
    parts = problem, step, f"see `strongroom {see}`" if see else ""
    finding: Finding = {
        "level": "unhealthy",
        "why": "; ".join(filter(None, parts)),
        "objects": list(objects),
        "code": code.value,
        "problem": problem,
    }
    if step:
        finding["step"] = step
    if see:
        finding["see"] = f"strongroom {see}"
    return finding


def weak(
    code: Code, problem: str, *objects: FindingObject, step: str = "", see: str = ""
) -> Finding:
    """Return a finding of the level "weak": something works, but is at risk.

    The arguments are the same as for `unhealthy`.
    """
    return {**unhealthy(code, problem, *objects, step=step, see=see), "level": "weak"}


def fix(when: str, *words: str) -> Fix:
    """Build a suggestion to run `strongroom` with the arguments in `words`.

    `when` is the sentence that introduces the command, such as "If the node is gone, remove it".
    """
    return {"when": when, "command": shlex.join(("strongroom", *words))}
