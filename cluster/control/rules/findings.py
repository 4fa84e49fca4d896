"""Builds the findings of `strongroom status`, with the objects that they are about. Pure.

A finding refers by name only to objects that its text names, so it reveals nothing further.
"""

import shlex

from strongroom.cluster.protocol.api.status import Finding, FindingObject, Fix


def about(kind: str, name: str = "") -> FindingObject:
    """Return a reference to an object; without a name, to the list of its kind."""
    return {"kind": kind, "name": name}


def unhealthy(why: str, *objects: FindingObject) -> Finding:
    """Return a finding of something that fails now."""
    return {"level": "unhealthy", "why": why, "objects": list(objects)}


def weak(why: str, *objects: FindingObject) -> Finding:
    """Return a finding of something that works, but is at risk."""
    return {"level": "weak", "why": why, "objects": list(objects)}


def fix(when: str, *words: str) -> Fix:
    """Return a `strongroom` command that fixes a finding, and when it is the right one."""
    return {"when": when, "command": shlex.join(("strongroom", *words))}
