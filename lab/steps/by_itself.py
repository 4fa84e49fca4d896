"""The scenario `by-itself`: the cluster uses a hook to rotate a credential automatically."""

from strongroom.lab.machine.layout import LAB_PYTHON, NODES, PYTHON
from strongroom.lab.runtime.stage import TWITTER, Lab, Step

_HOOK = "third-party"
_INVOLVED = ("m1", *NODES, "twitter", "third-party")
_NOT_SHOWN = "the third party is told of a new credential"


def _schedule(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    program, socket = lab.app("third_party_api.py"), lab.layout.third_party_socket
    _write_hook(lab, f"exec {PYTHON} -I {program} hook {socket}")
    lab.shell.run("cat", str(lab.layout.hooks / _HOOK))
    lab.narrator.look_at(
        "the hook's script contains no secret value. The hook receives values on standard input."
    )
    lab.shell.run("strongroom", "hook", "ls")
    schedule = ("--rotate-every", "30d", "--generate", "password", "--hook", _HOOK)
    lab.shell.run("strongroom", "secret", "update", TWITTER.secret, *schedule)


def _rotate(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    pid, old = lab.program_pid(TWITTER), lab.value_file(TWITTER.secret)
    before = lab.digest_in_place(TWITTER)
    lab.shell.run("strongroom", "secret", "rotate", TWITTER.secret, "--generate", "--quiet")
    lab.narrator.observe(
        "twitter's file holds a new credential", seen=lab.digest_in_place(TWITTER) != before
    )
    lab.wait_until("twitter uses the new one", lambda: lab.usage()["accepted"][-1] > 0, "twitter")
    lab.narrator.say(
        """The manager takes this hook's word for the change, so the lab tests both credentials at
        the third party."""
    )
    calls = lab.usage()["accepted"]
    lab.narrator.observe(
        "the API accepts the new credential", seen=len(calls) > 1 and calls[-1] > 0
    )
    lab.wait_until("the rotation is over", lambda: bool(rotation(lab)["done"]), "m1")
    _observe_never_refused(lab)
    call = [LAB_PYTHON, lab.app("twitter.py"), str(old), lab.third_party_url, "--once"]
    refused = lab.shell.attempt(*call)
    lab.narrator.observe("the API refuses the old credential (401)", seen="401" in refused.stdout)
    lab.narrator.observe("twitter is the same process", seen=lab.program_pid(TWITTER) == pid)


def _break_hook(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    _write_hook(lab, "exit 1")
    lab.shell.run("cat", str(lab.layout.hooks / _HOOK))
    before = lab.digest_in_place(TWITTER)
    words = ("strongroom", "secret", "rotate", TWITTER.secret, "--generate", "--timeout", "1s")
    failing = lab.shell.attempt(*words)
    lab.narrator.observe(
        "the command reports a timeout with the exit code", seen=failing.code, expected=4
    )
    lab.shell.run("strongroom", "secret", "ls")
    lab.narrator.look_at("the warning below the table.")
    lab.narrator.observe("twitter's file is unchanged", seen=lab.digest_in_place(TWITTER) == before)
    accepted = lab.usage()["accepted"][-1]
    lab.wait_until(
        "twitter keeps calling", lambda: lab.usage()["accepted"][-1] > accepted, "twitter"
    )


def _repair_hook(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    before, operation = lab.digest_in_place(TWITTER), rotation(lab)["operation"]
    program, socket = lab.app("third_party_api.py"), lab.layout.third_party_socket
    _write_hook(lab, f"exec {PYTHON} -I {program} hook {socket}")
    lab.wait_until("the rotation is over", lambda: bool(rotation(lab)["done"]), "m1")
    found = rotation(lab)
    lab.shell.run("strongroom", "secret", "ls")
    lab.narrator.look_at("the new version of twitter's credential. The warning is gone.")
    check = "the same rotation resumed automatically and finished"
    same = (found["operation"], found["step"]) == (operation, "done")
    lab.narrator.observe(check, seen=same)
    lab.narrator.observe(
        "twitter's file holds a new credential", seen=lab.digest_in_place(TWITTER) != before
    )
    refused = lab.usage()["refused"]
    lab.narrator.observe(
        "calls refused so far (only the lab's test of the old credential)", seen=refused, expected=1
    )


def _observe_never_refused(lab: Lab) -> None:
    lab.narrator.observe("twitter was never refused", seen=lab.usage()["refused"] == 0)


def rotation(lab: Lab) -> dict[str, object]:
    """Return the state of the latest rotation of the `twitter` service's credential."""
    found: dict[str, object] = lab.shell.ask("strongroom", "secret", "rotation", TWITTER.secret)[
        "rotation"
    ]
    return found


def _write_hook(lab: Lab, line: str) -> None:
    """Install a rotation hook that consists of the shell command in `line`.

    The script is replaced atomically, because a manager may run it at any time.
    """
    lab.layout.hooks.mkdir(mode=0o700, exist_ok=True)
    new = lab.layout.private / "hook.new"
    new.write_text(f"#!/bin/sh\n{line}\n")
    new.chmod(0o700)
    new.rename(lab.layout.hooks / _HOOK)


SCHEDULE = Step(
    "Set up a hook and a schedule",
    """A hook is a program that changes a credential, here through the third party's admin console.
    The hook is in a directory on the manager, where no operator's command can change it. The secret
    is set to rotate every thirty days.""",
    _schedule,
    _INVOLVED,
    expected="The secret has a hook and a schedule.",
)
ROTATE = Step(
    "Rotate it now",
    """The manager generates a password that nobody sees, and calls the hook three times. `prepare`
    makes the third party accept the new password. `confirm` runs when the nodes have it. `retire`
    revokes the old password when nobody uses it any more. Twitter keeps calling the API
    throughout.""",
    _rotate,
    _INVOLVED,
    expected="""Twitter moves to the new password without a refused call, and the old one stops
    working.""",
)
BREAK = Step(
    "The hook fails",
    """Now the hook exits with an error. The old credential stays in the file, and stays valid at
    the third party.""",
    _break_hook,
    _INVOLVED,
    expected="The rotation does not finish, and twitter keeps working.",
)
REPAIR = Step(
    "The hook is fixed",
    "Nobody has to restart the rotation. The cluster has stored it and retries automatically.",
    _repair_hook,
    _INVOLVED,
    expected="The rotation finishes, and twitter gets a new credential.",
)
