"""The scenario `raftos`: runs the same checks against raftos and etcd, and compares the results."""

import re
from pathlib import Path

from strongroom.lab.advice import NEEDS_DOWNLOAD
from strongroom.lab.machine.layout import LAB_PYTHON
from strongroom.lab.raftos.library import Library
from strongroom.lab.runtime.stage import Lab, Step
from strongroom.lab.terminal.narrator import Narrator
from strongroom.lab.terminal.shell import LabError

Table = dict[str, dict[str, str]]
_NOT_SHOWN = "what raftos does"


def _install(lab: Lab) -> None:
    library = Library(lab.layout.repository, lab.layout.state)
    for command in library.commands():
        lab.narrator.command(command, "" if library.is_current else " # once")
    reason = "" if library.is_current else library.install()
    if reason:
        lab.narrator.not_shown(_NOT_SHOWN, f"{NEEDS_DOWNLOAD} ({reason})")
        return
    lab.narrator.observe("raftos is installed in its own virtual environment", seen=True)


def _write(lab: Lab) -> None:
    if not _is_installed(lab):
        return
    table = _run_check(lab, "together")
    (row,) = table.values()
    check = "raftos leaves some of five concurrent writes without a response"
    lab.narrator.observe(check, seen=int(row["raftos"]) < 5)
    lab.narrator.observe("etcd acknowledges all five", seen=int(row["etcd"]) == 5)
    acknowledged, read = _run_check(lab, "large").values()
    lost = (acknowledged["raftos"], read["raftos"])
    check = "raftos neither acknowledges the large value nor stores it"
    lab.narrator.observe(check, seen=lost == ("no", "no"))
    stored = (acknowledged["etcd"], read["etcd"])
    check = "etcd acknowledges the large value and stores it"
    lab.narrator.observe(check, seen=stored == ("yes", "yes"))


def _split(lab: Lab) -> None:
    if not _is_installed(lab):
        return
    judge_split(lab.narrator, _run_check(lab, "split"))


def judge_split(narrator: Narrator, table: Table) -> None:
    """Verify that raftos acknowledged writes in both halves of a partition, and etcd in neither."""
    _names, sides, gone, after = table.values()
    narrator.observe("raftos: sides that acknowledge", seen=int(sides["raftos"]), expected=2)
    narrator.observe(
        "raftos: acknowledged writes that were lost", seen=int(gone["raftos"]), expected=1
    )
    check = "control: if raftos counts the majority correctly, neither side acknowledges"
    narrator.observe(check, seen=int(sides["repaired"]) == 0)
    narrator.observe("etcd: sides that acknowledge", seen=int(sides["etcd"]), expected=0)
    check = "control: etcd continues once the partition has healed"
    narrator.observe(check, seen=after["etcd"] == "yes")


def _vote(lab: Lab) -> None:
    if not _is_installed(lab):
        return
    judge_votes(lab.narrator, _run_check(lab, "votes"))


def judge_votes(narrator: Narrator, table: Table) -> None:
    """Verify that a restarted raftos node voted twice in one Raft term, and etcd only once."""
    before, after = table.values()
    check = "control: without a restart, both vote once in a term"
    narrator.observe(check, seen=before["raftos"] == before["etcd"] == "1")
    check = "raftos: candidates that got one node's vote after a restart"
    narrator.observe(check, seen=int(after["raftos"]), expected=2)
    check = "etcd: candidates that got one node's vote after a restart"
    narrator.observe(check, seen=int(after["etcd"]), expected=1)


def _is_installed(lab: Lab) -> bool:
    if Library(lab.layout.repository, lab.layout.state).is_current:
        return True
    lab.narrator.not_shown(_NOT_SHOWN, NEEDS_DOWNLOAD)
    return False


def _run_check(lab: Lab, check: str) -> Table:
    """Run `check` against raftos and etcd, and return a table of the results.

    The table has a row for each observation, and a column for each Raft implementation.
    """
    python = str(Library(lab.layout.repository, lab.layout.state).python)
    places = ["--python", python, "--etcd", str(lab.storage.etcd)]
    places += ["--directory", str(_scratch(lab, check))]
    lines = lab.shell.follow(LAB_PYTHON, "-m", "strongroom.lab.raftos.exhibit", check, *places)
    rows = [re.split(r"  +", line) for line in lines]
    if len(rows) < 2:
        raise LabError(f"the check {check} printed nothing")
    return {row[0]: dict(zip(rows[0][1:], row[1:], strict=True)) for row in rows[1:]}


def _scratch(lab: Lab, check: str) -> Path:
    directory = lab.layout.state / "scratch" / f"raftos-{check}"
    directory.mkdir(mode=0o700, parents=True)
    return directory


INSTALL = Step(
    "Install raftos",
    """raftos 0.2.6 was released in 2017. It pins a 2016 release of cryptography and needs a Python
    older than 3.10. The lab installs it in its own virtual environment, without its dependencies,
    and adds a shim for four names that have since been removed. Its logic is unchanged.""",
    _install,
    (),
    expected="raftos runs on this Python, so that the next steps can compare it with etcd.",
)
WRITE = Step(
    "Write without any fault",
    """Each system has three nodes. The lab sends five concurrent writes to different keys, then one
    value of 70,000 characters. raftos sends datagrams, and a datagram holds at most 65,507
    bytes.""",
    _write,
    (),
    expected="""etcd acknowledges every write. raftos loses responses, and cannot store the large
    value.""",
)
SPLIT = Step(
    "Partition four nodes into two and two",
    """A majority of four is three, so neither side may accept writes. raftos leaves the node itself
    out when it counts the nodes, so it treats two as a majority. The middle column shows raftos
    with that one line fixed, under the same partition.""",
    _split,
    (),
    expected="""raftos accepts writes on both sides, and so loses an acknowledged write. etcd
    accepts none until the partition heals.""",
)
VOTE = Step(
    "Ask for the same vote twice",
    """A node must vote only once per term, or two leaders can be elected in that term. Two
    candidates ask one node for its vote. Then that node loses power and restarts, and the second
    candidate asks again.""",
    _vote,
    (),
    expected="""After the restart, raftos votes a second time in the same term. etcd remembers its
    vote.""",
)
