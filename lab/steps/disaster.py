"""The scenario `disaster`: the site (data centre) that hosts the cluster is lost.

The cluster's last backup is restored at a second site. Then the first site unexpectedly comes back
online.
"""

import time
from pathlib import Path
from typing import Any

from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.runtime.stage import BLUE, RED, TWITTER, Lab, Step
from strongroom.lab.steps.placing import make_value
from strongroom.lab.steps.unlocking import start_locked, unlock_words
from strongroom.lab.terminal.shell import Done

_FIRST, _SECOND = MANAGERS[:2]
"""The names of the original manager, and of the manager on which the backup is restored."""
_MOVES, _LOST = NODES
"""Two nodes: `_MOVES` survives and moves to the second site; `_LOST` fails with the first."""
_CONTEXT = "second"
_LATE = "invoice-key"
_STILL_WAITING = 4
_NOT_SHOWN = "nodes follow one site"
_INVOLVED = (_FIRST, _SECOND, *NODES)


def _back_up(lab: Lab) -> None:
    lab.shell.run("strongroom", "backup", "key", "create", "--output", str(_recovery_key(lab)))
    lab.shell.run("strongroom", "backup", "create", str(lab.layout.backup))
    key = ("--recovery-key-file", str(_recovery_key(lab)))
    lab.shell.run("strongroom", "backup", "verify", str(lab.layout.backup), *key)
    lab.narrator.say(
        "Work continues after the backup: red's password is rotated, and a new secret is created."
    )
    for name in (_newer(RED.secret), _LATE):
        make_value(lab, name)
    lab.shell.run("strongroom", "secret", "create", _LATE, str(lab.value_file(_LATE)))
    new = str(lab.value_file(_newer(RED.secret)))
    lab.shell.run("strongroom", "secret", "rotate", RED.secret, new)


def _lose_first_site(lab: Lab) -> None:
    lost = [name for name in (_FIRST, _LOST) if name in lab.processes]
    lab.narrator.command(["kill", "-9", *(str(lab.processes[name].popen.pid) for name in lost)])
    for name in lost:
        lab.processes.kill(name)
    age_s = time.time() - lab.layout.backup.stat().st_mtime
    lab.narrator.say(
        f"The last backup is {age_s:.0f} s old. Everything written since then is lost."
    )
    if not lab.capabilities.why_no_delivery:
        has_newest = lab.digest_in_place(RED) == lab.digest_of(lab.value_file(_newer(RED.secret)))
        lab.narrator.observe(f"red on {_MOVES} reads its newest password", seen=has_newest)


def _restore(lab: Lab) -> None:
    began_at = time.monotonic()
    lab.start_managers(_SECOND)
    lab.shell.run(
        *("strongroom", "backup", "restore", str(lab.layout.backup)),
        *("--engine", lab.storage.engine),
        *("--admin-socket", str(lab.layout.admin_socket(_SECOND)), "--context", _CONTEXT),
        *("--recovery-key-file", str(_recovery_key(lab))),
        *("--new-unlock-key-file", str(lab.layout.private / "second-unlock-key")),
    )
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
    else:
        _move(lab, _MOVES, _SECOND)
        lab.wait_until(
            f"{_MOVES} has reported", lambda: bool(_list_lost_secrets(lab)), _SECOND, _MOVES
        )
        _run_at_second_site(lab, "backup", "lost")
        check = f"{_MOVES} has a newer version of"
        lab.narrator.observe(check, seen=_list_lost_secrets(lab), expected=[RED.secret])
        _admit(lab, _MOVES)
        lab.wait_until(
            f"{_MOVES} is ready", lambda: _MOVES in _list_ready_nodes(lab, *_WORDS), _SECOND, _MOVES
        )
        new = str(lab.value_file(_newer(RED.secret)))
        lab.narrator.observe("red retains its newer password", seen=_reads(lab, new))
        lab.narrator.say("Red's owner still has the newer password, and stores it again.")
        _run_at_second_site(lab, "secret", "rotate", RED.secret, new)
        lab.narrator.observe("red reads the newer password", seen=_reads(lab, new))
    took_s = time.monotonic() - began_at
    lab.narrator.say(f"Time from the first restore command until red had its file: {took_s:.1f} s.")
    _run_at_second_site(lab, "secret", "ls")
    names = {secret["name"] for secret in lab.shell.ask(*_WORDS, "secret", "ls")}
    lab.narrator.observe(
        "the secret that is newer than the backup is lost", seen=_LATE not in names
    )
    lab.narrator.observe("these secrets of the backup are kept", seen=names, expected=_in_backup())


def _restart_first_site(lab: Lab) -> None:
    start_locked(lab, [_FIRST])
    lab.shell.run(*unlock_words(lab, _FIRST), stdin=lab.layout.unlock_key)
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    _start(lab, _LOST, _FIRST)
    lab.wait_until(
        f"{_LOST} is back", lambda: _LOST in _list_ready_nodes(lab, "strongroom"), _FIRST, _LOST
    )
    lab.narrator.say(f"An operator also points {_MOVES} at the first site.")
    _move(lab, _MOVES, _FIRST)
    lab.wait_until(
        f"{_MOVES} has connected", lambda: bool(_fetch_restore_finding(lab)), _FIRST, _MOVES
    )
    lab.shell.run("strongroom", "status")
    _run_at_second_site(lab, "status")
    first, second = lab.status(), lab.shell.ask(*_WORDS, "status")
    named = second["incarnation"] in _fetch_restore_finding(lab)
    lab.narrator.observe("the first site reports the second site's incarnation", seen=named)
    named = second["previous_incarnation"] == first["incarnation"]
    lab.narrator.observe("the second site reports the first site's incarnation", seen=named)


def _show_ignored_rotations(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    before = str(lab.value_file(_newer(RED.secret)))
    wrong = str(lab.value_file(BLUE.secret))
    done = _run_with_short_timeout(lab, "strongroom", "secret", "rotate", RED.secret, wrong)
    check = f"the first site rotates a secret, and {_MOVES} does not apply the change"
    lab.narrator.observe(check, seen=done.code == _STILL_WAITING and _reads(lab, before))
    done = _run_with_short_timeout(lab, *_WORDS, "secret", "rotate", TWITTER.secret, wrong)
    issued = lab.digest_of(lab.value_file(TWITTER.secret))
    check = f"the second site rotates a secret, and {_LOST} does not apply the change"
    lab.narrator.observe(check, seen=lab.digest_in_place(TWITTER) == issued)


def _shut_down_first_site(lab: Lab) -> None:
    lab.narrator.command(["kill", str(lab.processes[_FIRST].popen.pid)])
    lab.processes.stop(_FIRST)
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    _run_at_second_site(
        lab, "secret", "rotate", TWITTER.secret, str(lab.value_file(TWITTER.secret)), "--detach"
    )
    for node in NODES:
        _move(lab, node, _SECOND)
    _admit(lab, _LOST)
    lab.wait_until("both are ready", lambda: _list_ready_nodes(lab, *_WORDS) == set(NODES), *NODES)
    _run_at_second_site(lab, "node", "ls")
    lab.narrator.observe("both nodes follow the second site", seen=True)


_WORDS = ("strongroom", "--context", _CONTEXT)


def _run_at_second_site(lab: Lab, *words: str) -> Done:
    return lab.shell.run(*_WORDS, *words)


def _run_with_short_timeout(lab: Lab, *words: str) -> Done:
    return lab.shell.attempt(*words, "--timeout", "2s")


def _move(lab: Lab, node: str, manager: str) -> None:
    """Restart the agent of `node` so that it connects to `manager`."""
    lab.processes.stop(node)
    _start(lab, node, manager)


def _start(lab: Lab, node: str, manager: str) -> None:
    agent = [*lab.agent_command(node), "--manager", lab.layout.address(manager, 3)]
    lab.narrator.command(agent, " &")
    lab.processes.start(node, agent)


def _admit(lab: Lab, node: str) -> None:
    """Admit `node` to the restored cluster, retrying until the node has contacted the manager."""
    words = (*_WORDS, "node", "admit", node)
    lab.wait_until(f"{node} is admitted", lambda: lab.shell.look(*words).code == 0, node)
    lab.narrator.command(words)


def _list_lost_secrets(lab: Lab) -> list[str]:
    return [row["secret"] for row in lab.shell.ask(*_WORDS, "backup", "lost")]


def _list_ready_nodes(lab: Lab, *words: str) -> set[str]:
    nodes = lab.shell.ask(*words, "node", "ls")
    return {node["name"] for node in nodes if node["state"] == "ready"}


def _fetch_restore_finding(lab: Lab) -> str:
    """Return the warning that a restored copy of this cluster exists at another site.

    The warning comes from `strongroom status`. Returns an empty string if there is none.
    """
    findings: list[dict[str, Any]] = lab.status()["findings"]
    return " ".join(
        finding["why"] for finding in findings if finding["code"] == "later_incarnation"
    )


def _reads(lab: Lab, file: str) -> bool:
    return lab.digest_in_place(RED) == lab.digest_of(Path(file))


def _in_backup() -> set[str]:
    return {RED.secret, BLUE.secret, TWITTER.secret}


def _newer(name: str) -> str:
    return f"{name}.2"


def _recovery_key(lab: Lab) -> Path:
    return lab.layout.private / "recovery-key"


BACK_UP = Step(
    "Create a backup, then keep working",
    """A recovery key decrypts every backup that is created after it. The key stays offline; the
    managers hold only the part that encrypts backups. The backup is encrypted, so you can store it
    anywhere.""",
    _back_up,
    _INVOLVED,
)
LOSE = Step(
    "Lose the first site",
    f"""The manager and {_LOST} no longer respond. As far as anyone knows, their disks and the
    unlock key are gone. {_MOVES} is at another location, and its services keep their files.""",
    _lose_first_site,
    _INVOLVED,
)
RESTORE = Step(
    "Restore at the second site",
    """A restore needs an empty manager, the backup and the recovery key. The restored cluster is a
    new incarnation of the old one. It admits no node or operator automatically, because some may
    have been evicted after the backup.""",
    _restore,
    _INVOLVED,
    expected="""The backup's secrets are back, and a secret that was created later is lost. Red
    keeps the newer password that its node already has.""",
)
RETURN = Step(
    "The first site returns",
    """The first site was only disconnected, and does not know about the restore. Two clusters now
    have the same name, certificate authorities and nodes.""",
    _restart_first_site,
    _INVOLVED,
    expected="Each site reports its own incarnation.",
)
DISOBEY = Step(
    "Each node follows only one cluster",
    """A node follows only the latest incarnation that it has seen. If a node reports a later
    incarnation, the old cluster shows a warning but keeps running. Otherwise one stolen node could
    shut down a cluster.""",
    _show_ignored_rotations,
    _INVOLVED,
    expected="Node1 has seen the second site, so it no longer follows the first.",
)
END = Step(
    "Shut down the first site",
    f"""Operators must decide which site continues. Here it is the second site: the first manager is
    shut down, and {_LOST} is admitted.""",
    _shut_down_first_site,
    _INVOLVED,
    expected="Both nodes follow the second site.",
)
