"""Runs each command of `table.py` twice, and checks both runs' effects.

The first run must say in the audit log what it changed. The second must do what its row declares.
"""

import functools
import re

from tests.harness.repetition.audit_trail import check_entries, read_entries
from tests.harness.repetition.rows import ActsAgain, Refused, Row
from tests.harness.repetition.table import CHANGE_NOTHING
from tools.docs_commands import agent_parsers, leaves, operator_parsers


@functools.cache
def list_commands():
    """Return the names of all commands of both programs, without the prefix `strongroom `."""
    trees = (*operator_parsers(), *agent_parsers())
    return {leaf.prog.removeprefix("strongroom ") for tree in trees for leaf, _ in leaves(*tree)}


def find_command(line):
    return max((name for name in list_commands() if f"{line} ".startswith(f"{name} ")), key=len)


def run_scene(site, scene):
    """Run a scenario, with each command under test twice; return a message per wrong result."""
    faults = []
    for step in scene:
        if isinstance(step, Row):
            faults += [f"{step.line}: {fault}" for fault in _run_twice(site, step)]
        elif isinstance(step, str):
            site.ok(step)
        else:
            step(site)
    return faults


def _run_twice(site, row):
    line = row.line.format(**site.values)
    before, earlier_entries = site.read_state(), read_entries(site, line)
    first = site.run(row.line)
    if first.code:
        yield f"the first run fails: {first.stderr}"
        return
    between = site.read_state()
    entries = read_entries(site, line)
    yield from check_entries(line, [entries[key] for key in entries if key not in earlier_entries])
    second = site.run(row.line)
    after = site.read_state()
    if (before == between) != row.is_idle:
        yield f"the first run changes {_list_changes(before, between) or 'nothing'}"
    changes = [name for name in _list_changes(between, after) if name != f"shell/{row.writes}"]
    if bool(changes) != isinstance(row, ActsAgain):
        yield f"the second run changes {changes or 'nothing'}"
    if second.code != (row.code if isinstance(row, Refused) else 0):
        yield f"the second run exits with {second.code}: {second.stderr}"
    elif isinstance(row, Refused):
        yield from _check_refusal(row, second.stderr)


def _list_changes(before, after):
    return sorted(key for key in before | after if before.get(key) != after.get(key))


def _check_refusal(row, error):
    if not re.search(row.reason, error):
        yield f"the refusal has another reason: {error}"
    advised = re.findall(r"`(?:sudo )?(strongroom[ -][^`]+)`", error)
    named = {find_command(line.removeprefix("strongroom ")) for line in advised}
    if unexpected := named - {*CHANGE_NOTHING, *row.advice}:
        yield f"the refusal advises {unexpected}"
    if "context rm" in named and not re.search("(delete|deleting).* key", error):
        yield "the refusal does not say that `context rm` deletes a key"
