"""The learner's commands in the leak exercises, such as `deploy` and `refund`.

Usage: `words STATE RUNTIME PORT COMMAND [ARGUMENT ...]`
"""

import sys
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from importlib import import_module
from pathlib import Path

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.text import decode_text
from strongroom.lab.machine.layout import HOST, Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import files, learner, provider
from strongroom.lab.tasks.leaks import decoy_key, leak
from strongroom.lab.tasks.leaks.deployment import stored_key
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.task import Facts
from strongroom.lab.terminal.shell import LabError

_ARGUMENTS = {"refund": " FILE", "set-key": " FILE", "decoy": " new LABEL | alerts"}


def _read_keys(file: str) -> list[str]:
    if not Path(file).exists():
        raise LabError("there is no such file; write the key to a file, and pass that file's name")
    keys = decode_text(Path(file).read_bytes(), file).split()
    if not keys or not all(provider.KEY.fullmatch(key) for key in keys):
        raise LabError(
            f"{file} must contain only keys, one on each line: 40 letters, digits, `-` or `_`"
        )
    return keys


def _refund(lab: Lab, facts: Facts, file: str) -> None:
    for key in _read_keys(file):
        with closing(HTTPConnection(HOST, lab.layout.third_party_port, timeout=10)) as connection:
            connection.request("POST", leak.REFUNDS, headers={"Authorization": f"Bearer {key}"})
            status = connection.getresponse().status
        print(f"POST {lab.third_party_url}{leak.REFUNDS} with the key {key[:6]}...: {status}")
        if status == HTTPStatus.OK:
            print("Accepted. The third party cannot tell you from the key's owner.")
        elif key in facts["stolen"]:
            print("Refused, because you have already revoked this key. The attempt counts.")
        else:
            print("Refused: this is not a valid key.")


def _set_key(lab: Lab, file: str) -> None:
    key, *others = _read_keys(file)
    if others:
        raise LabError(f"{file} contains several keys; the secret store takes one")
    files.write_private(stored_key(lab.layout), key)
    print(f"The secret store has the key {key[:6]}... for the next deployment.")


def _deploy(lab: Lab, facts: Facts) -> None:
    deployment = import_module(facts["module"]).LEAK.publish(lab, facts)
    print("The deployment ran, with the problems below." if deployment.faults else "Deployed.")
    if deployment.revoked:
        print("The key in the secret store is not valid, so payments fail until you replace it.")
    for name in deployment.public:
        print(f"Anybody can read public/{name}")
    for fault in deployment.faults:
        lab.narrator.say(f"- {fault}")


def main(layout: Layout, words: list[str]) -> None:
    """Run the command that the learner typed, such as `deploy` or `refund FILE`."""
    lab, facts = learner.lab_of(layout, ()), Memory.load(layout).facts
    match words:
        case ["refund", file] if file != "--help":
            _refund(lab, facts, file)
        case ["set-key", file] if file != "--help":
            _set_key(lab, file)
        case ["deploy"]:
            _deploy(lab, facts)
        case ["reset-shop"]:
            leak.restore(layout, facts, "shop/")
            print("The original files are back in shop/, and so is the leak.")
        case ["decoy", "new", label]:
            print(f"BACKUP_API_KEY={decoy_key.create_decoy(lab, label)}")
        case ["decoy", "alerts"]:
            print("\n".join(decoy_key.describe_decoys(lab)) or "There are no decoys yet.")
        case _:
            sys.exit(f"usage: {words[0]}{_ARGUMENTS.get(words[0], '')}")


if __name__ == "__main__":
    state, runtime, port, *typed = sys.argv[1:]
    try:
        main(Layout(None, Path(state), Path(runtime), int(port)), typed)
    except (LabError, InvalidRequest, OSError) as error:
        sys.exit(f"{typed[0]}: {error}")
