"""The scenario `encryption`: searches the store, the disks and the network for plaintext."""

import re
import secrets
from pathlib import Path

from strongroom.lab.advice import NEEDS_CAPTURE
from strongroom.lab.machine.layout import LAB_PYTHON, MANAGERS, NODES
from strongroom.lab.runtime.stage import SERVICES, TWITTER, Lab, Step
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS
from strongroom.lab.steps.disk import search_disks

_NAME, _LABEL = "atlantis-launch-code", "atlantis-landing"
_SIZES = {_NAME: 32, "neptune-archive-key": 190, "triton-certificate": 4_000}
_ALL_SIZES = (*_SIZES.values(), 32, 32, 40)


def _plant(lab: Lab) -> None:
    for name, size in _SIZES.items():
        file = lab.value_file(name)
        file.touch(0o600)
        file.write_text(secrets.token_hex(size // 2))
        label = ["--label", f"project={_LABEL}"] if name == _NAME else []
        lab.shell.run("strongroom", "secret", "create", name, str(file), *label)
    _write_needle(lab, "a-secret-name", _NAME)
    _write_needle(lab, "a-label", _LABEL)
    lab.shell.run("strongroom", "secret", "ls")
    listed = [secret["name"] for secret in lab.shell.ask("strongroom", "secret", "ls")]
    check = "an operator sees the names"
    lab.narrator.observe(check, seen=set(_SIZES) <= set(listed))


def _write_needle(lab: Lab, kind: str, text: str) -> None:
    lab.value_file(kind).write_text(text)


def _needles(lab: Lab) -> list[Path]:
    """Return the files with the strings to search for: a secret's name, a label, and values.

    Each file holds one string.
    """
    return [
        lab.value_file(name) for name in ("a-secret-name", "a-label", _NAME, *_service_values())
    ]


def _service_values() -> list[str]:
    return [service.secret for service in SERVICES]


def _read_engine(lab: Lab) -> None:
    words = [LAB_PYTHON, "-m", "strongroom.lab.probes.engine_keys", str(lab.find_engine())]
    done = lab.shell.attempt(*words, *(str(file) for file in _needles(lab)))
    lab.narrator.look_at(
        """what is still visible: how many records of each kind exist, how large they are and, by
        comparing two reads, how often they change. You cannot tell which kind is which, or who owns
        a record."""
    )
    check = "the engine holds no names or values in clear, only the fixed name of the keyring"
    lab.narrator.observe(check, seen=done.code == 0)
    lab.narrator.say(
        f"""The secrets' values have {", ".join(str(size) for size in _ALL_SIZES)} bytes. Sizes
        are rounded up to size classes, so five of the six look alike and only the large one stands
        out. The size class stays visible."""
    )
    values = re.search(r"^[0-9a-f]{16}  6  +(\d+) x 5, (\d+) x 1$", done.stdout, re.MULTILINE)
    check = "six records of one kind: five of one size, one of another"
    lab.narrator.observe(check, seen=values is not None)


def _search_disks(lab: Lab) -> None:
    lab.narrator.say("First, the lab searches the managers' own disks for names and values.")
    search_disks(lab, _needles(lab), lab.layout.state / "managers")
    lab.narrator.say(
        """Then it searches everything else too: the nodes' disks, the logs and the operator's
        context. It looks only for values, because names may be logged."""
    )
    values = [lab.value_file(name) for name in (_NAME, *_service_values())]
    search_disks(lab, values, lab.layout.state, control=False)


def _listen(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("a rotation on the wire", lab.capabilities.why_no_delivery)
        return
    socket = str(lab.layout.third_party_socket)
    new = lab.value_file("twitter-credential.2")
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    _write_needle(lab, "its-name", TWITTER.secret)
    words = [LAB_PYTHON, "-m", "strongroom.lab.probes.wire_search"]
    words += ["--first-port", str(lab.layout.first_port), "--until", str(new)]
    words += ["--value", str(new), "--value", str(lab.value_file("its-name")), "--"]
    rotate = ["strongroom", "secret", "rotate", TWITTER.secret, str(new)]
    done = lab.shell.attempt(*words, *rotate)
    if done.code == 3:
        lab.narrator.not_shown("what passes on the wire", NEEDS_CAPTURE)
        return
    lab.narrator.look_at(
        """the third party's port. Twitter calls it over plain HTTP, so the credential is visible
        there, which proves that the capture works. The same credential passed through the managers'
        ports at the same time."""
    )
    _judge_wire(lab, done.stdout)


def _judge_wire(lab: Lab, output: str) -> None:
    rows = {
        int(port): (what, int(size), found)
        for port, what, size, found in re.findall(
            r"^(\d+)\s+(\S.*?)\s+(\d+)  (.*)$", output, re.MULTILINE
        )
    }
    third = rows.pop(lab.layout.third_party_port, ("", 0, ""))
    lab.narrator.observe(
        "control: the credential is seen in clear on",
        seen=third[0] if "twitter-credential.2" in third[2] else "no port",
        expected="the third party's API",
    )
    uses = {what.split()[-1] for what, size, _found in rows.values() if size}
    lab.narrator.observe("traffic was captured between clients and managers", seen="API" in uses)
    check = "traffic was captured between the managers"
    if lab.storage.engine == "sqlite":
        lab.narrator.not_shown(check, NEEDS_THREE_MANAGERS)
    else:
        lab.narrator.observe(check, seen="engine" in uses)
    clear = [what for what, _size, found in rows.values() if found != "nothing"]
    lab.narrator.observe(
        "manager ports on which the credential or its name is in clear", seen=clear, expected=[]
    )


PLANT = Step(
    "Store secrets to search for",
    """Names are sensitive too: they tell a thief what exists and what it is worth. The lab stores
    secrets with revealing names, and with values of three sizes.""",
    _plant,
    MANAGERS,
)
READ_ENGINE = Step(
    "Read the engine's records",
    """The lab bypasses the manager and reads everything in the storage engine. The engine holds
    only what the manager gave it: encrypted records, stored under keys that are digests.""",
    _read_engine,
    MANAGERS,
)
SEARCH_DISKS = Step(
    "Search every disk",
    """The lab searches databases, write-ahead logs, seal files and logs: as plain text, in
    hexadecimal and in base64. Before each search it plants a value that must be found.""",
    _search_disks,
    MANAGERS,
)
LISTEN = Step(
    "Listen on the network",
    """A rotation travels from the command to a manager, between the managers, and to a node. The
    lab captures all of that traffic on the machine's loopback.""",
    _listen,
    (*MANAGERS, *NODES, "twitter", "third-party"),
    expected="""The managers' traffic shows neither the credential nor its name, because it uses
    TLS. Only twitter's plain HTTP call to the third party reveals the credential.""",
)
