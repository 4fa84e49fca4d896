"""Builds *findings*, the problems that `strongroom status` reports. Pure.

A finding's `objects` field may name only objects that the message also names, so that the field
reveals nothing extra.

The `why` field is one sentence made of the problem, the suggested action, and a command that shows
details. Earlier releases read that sentence, and `status` prints it when the output is piped. So
put any new advice in the separate `fixes` field.
"""

import shlex
from typing import Final

from strongroom.cluster.protocol.api.status import Finding, FindingObject, Fix
from strongroom.cluster.protocol.finding_codes import Code

ASK_AN_ADMIN: Final = "an admin sees which"
"""The text that `status` prints when the operator is not allowed to see the objects' names."""


def about(kind: str, name: str = "") -> FindingObject:
    """Return a reference to the object that a `status` finding is about.

    Without `name`, the reference is to the list of all objects of type `kind`.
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
    """Return a `status` finding for something that works but is at risk."""
    return {**unhealthy(code, problem, *objects, step=step, see=see), "level": "weak"}


def fix(when: str, *words: str) -> Fix:
    """Return a suggested `strongroom` command; `when` tells the reader when to use it."""
    return {"when": when, "command": shlex.join(("strongroom", *words))}


def read_agent_log(when: str) -> Fix:
    """Return the command that shows an agent's log on its node."""
    return {"when": when, "command": "journalctl -u strongroom-agent"}
