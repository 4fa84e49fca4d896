"""The tour step that shows the chain of encryption keys, which starts with the unlock key."""

from pathlib import Path

from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS
from strongroom.lab.runtime.stage import Lab, Step
from strongroom.lab.terminal.shell import Done


def _run(lab: Lab) -> None:
    other_key = lab.value_file("other-key")
    lab.shell.run(LAB_PYTHON, "-m", "strongroom.lab.probes.other_unlock_key", str(other_key))
    with lab.narrator.highlight():
        lab.shell.run("strongroom", "key", "unlock", "ls")
        chain = _follow_chain(lab, lab.layout.unlock_key)
        lab.narrator.say("The same files, with another cluster's unlock key (the control):")
        control = _follow_chain(lab, other_key)

    (listed,) = lab.shell.ask("strongroom", "key", "unlock", "ls")["unlock_keys"]
    starts_right = chain.stdout.startswith(f"unlock key {listed['id']} ")
    ends_right = f"record key {lab.status()['key_epoch']} " in chain.stdout
    lab.narrator.observe("the chain of keys opens the secrets", seen=chain.code == 0)
    lab.narrator.observe("the cluster reports the same keys", seen=starts_right and ends_right)
    is_refused = "does not open" in control.stdout
    lab.narrator.observe("control: another unlock key opens nothing", seen=is_refused)


def _follow_chain(lab: Lab, unlock_key: Path) -> Done:
    files = (unlock_key, lab.layout.seal_file(lab.managers[0]), lab.find_engine())
    return lab.shell.attempt(LAB_PYTHON, "-m", "strongroom.lab.probes.key_chain", *map(str, files))


CHAIN = Step(
    "the chain of keys",
    """A key that lay beside the data would protect nothing. So each key is encrypted with another,
    which is called envelope encryption. The thief lacks the first one: your unlock key. With it,
    the lab opens m1's files. It prints only the keys' ids.""",
    _run,
    MANAGERS,
)
