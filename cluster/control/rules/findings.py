"""Builds the findings of `strongroom status`, with the objects that they are about. Pure.

A finding refers by name only to objects that its text names, so it reveals nothing further.

`why` joins a finding's problem, its step and the command that shows more. Released programs read
that sentence, and `status` prints it in a pipe: give further advice as a fix, which is not in it.
"""

import shlex
from typing import Final

from strongroom.cluster.protocol.api.status import Finding, FindingObject, Fix
from strongroom.cluster.protocol.finding_codes import Code

ASK_AN_ADMIN: Final = "an admin sees which"
"""The advice in a finding that only counts objects, because the caller may not see them."""


def about(kind: str, name: str = "") -> FindingObject:
    """Return a reference to an object; without a name, to the list of its kind."""
    return {"kind": kind, "name": name}


def unhealthy(
    code: Code, problem: str, *objects: FindingObject, step: str = "", see: str = ""
) -> Finding:
    """Return a finding about a current failure.

    `see` is a command that shows more, without the leading `strongroom`.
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
    """Return a finding of something that works, but is at risk."""
    return {**unhealthy(code, problem, *objects, step=step, see=see), "level": "weak"}


def fix(when: str, *words: str) -> Fix:
    """Return a suggested `strongroom` command; `when` tells the reader when to use it."""
    return {"when": when, "command": shlex.join(("strongroom", *words))}


def read_agent_log(when: str) -> Fix:
    """Return the command that shows an agent's log on its node."""
    return {"when": when, "command": "journalctl -u strongroom-agent"}
