"""The scenario `deadman`: node2 loses its connection to the manager.

The node wipes a secret file whose lease expires, but retains the files that have no lease. When the
connection returns, the wiped file is delivered again.
"""

import signal
import time
from pathlib import Path

from strongroom.lab.machine.layout import HOST, MANAGERS, NODES, PYTHON
from strongroom.lab.runtime.stage import RED, TWITTER, Lab, Step, output_of
from strongroom.lab.steps.placing import make_value

_CABLE = "cable"
_INVOLVED = ("m1", *NODES, _CABLE, "twitter")
_NODE = TWITTER.node
_UNLEASED = "twitter-settings"
_LEASE_OPTIONS = "on-lease-loss=wipe,lease=30s"
_NOT_SHOWN = "a node that loses its managers"
_WITHOUT = "twitter: there is no credential"
_ACCEPTED = "twitter: the API answers 200"


def _add_leases(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    make_value(lab, _UNLEASED)
    lab.shell.run("strongroom", "secret", "create", _UNLEASED, str(lab.value_file(_UNLEASED)))
    leased = f"source={TWITTER.secret},target={TWITTER.target},{_LEASE_OPTIONS}"
    update = ("strongroom", "service", "update")
    lab.shell.run(*update, TWITTER.name, "--secret-add", leased, "--secret-add", _UNLEASED)
    lab.shell.run(*update, RED.name, "--secret-add", f"source={RED.secret},{_LEASE_OPTIONS}")
    lab.shell.run(*_listing(lab))
    lab.narrator.observe("twitter's files", seen=_files(lab), expected=_expected_files())


def _plug_in(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    port = lab.layout.story_port(0)
    target = lab.layout.address(MANAGERS[0], 3).split(":")
    cable = [PYTHON, "-I", lab.app("cable.py"), str(port), *target]
    lab.narrator.command(cable, " &")
    process = lab.processes.start(_CABLE, cable)
    lab.wait_until("the cable is plugged in", lambda: bool(process.last_lines()), _CABLE)
    pid = lab.program_pid(TWITTER)
    log = lab.processes[_NODE].log
    lab.processes.stop(_NODE)
    agent = [*lab.agent_command(_NODE), "--manager", f"{HOST}:{port}"]
    lab.narrator.command(agent, " &")
    before = len(log.read_text().splitlines())
    lab.processes.start(_NODE, agent)
    lab.wait_until(f"{_NODE} is back", lambda: _is_back(lab, before), _NODE)
    lab.narrator.observe("twitter's files", seen=_files(lab), expected=_expected_files())
    lab.narrator.observe("twitter is the same process", seen=lab.program_pid(TWITTER) == pid)


def _pull_cable(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    cable = lab.processes[_CABLE]
    lab.narrator.command(["kill", "-STOP", str(cable.popen.pid)])
    pulled_at = time.monotonic()
    lab.processes.send(_CABLE, signal.SIGSTOP)
    _rotate_meanwhile(lab)
    leased = _path(lab)
    lab.wait_until("the leased file is gone", lambda: not leased.exists(), _NODE)
    lab.narrator.say(
        f"The file was wiped {time.monotonic() - pulled_at:.0f} s after the cable was pulled."
    )
    lab.shell.run(*_listing(lab))
    lab.narrator.observe("twitter's files", seen=_files(lab), expected=[_UNLEASED])
    lab.wait_until("twitter noticed", lambda: output_of(lab, "twitter")[-1] == _WITHOUT, "twitter")
    lab.narrator.observe("twitter keeps running, and makes no calls", seen=True)
    lent_to_red = lab.digest_in_place(RED) == lab.digest_of(lab.value_file(RED.secret))
    check = "control: red's leased file is still there, because its node reaches the managers"
    lab.narrator.observe(check, seen=lent_to_red)


def _rotate_meanwhile(lab: Lab) -> None:
    new, socket = lab.value_file(f"{TWITTER.secret}.2"), str(lab.layout.third_party_socket)
    lab.shell.run(*lab.third_party("issue", socket, str(new)))
    words = ("strongroom", "secret", "rotate", TWITTER.secret, str(new), "--timeout", "2s")
    done = lab.shell.attempt(*words)
    named = done.code == 4 and f"{_NODE} (service twitter)" in done.said
    lab.narrator.observe(
        "a rotation names the node that does not respond (exit code 4)", seen=named
    )
    lab.narrator.say("Now the lease expires, thirty seconds after its last renewal.")


def _plug_in_again(lab: Lab) -> None:
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_delivery)
        return
    cable = lab.processes[_CABLE]
    lab.narrator.command(["kill", "-CONT", str(cable.popen.pid)])
    lab.processes.send(_CABLE, signal.SIGCONT)
    leased = _path(lab)
    lab.wait_until("the leased file is back", leased.exists, _NODE)
    wanted = lab.digest_of(lab.value_file(f"{TWITTER.secret}.2"))
    newest = lab.digest_in_place(TWITTER) == wanted
    lab.narrator.observe(
        "the file holds the version that was created during the outage", seen=newest
    )
    lab.narrator.observe("twitter's files", seen=_files(lab), expected=_expected_files())
    lab.wait_until(
        "twitter calls again", lambda: output_of(lab, "twitter")[-1] == _ACCEPTED, "twitter"
    )
    lab.narrator.output("\n".join(output_of(lab, "twitter")))
    told = output_of(lab, "twitter")
    wanted_lines = [_ACCEPTED, _WITHOUT, _ACCEPTED]
    lab.narrator.observe("twitter resumed without a restart", seen=told == wanted_lines)
    refused = lab.usage()["refused"]
    lab.narrator.observe("calls that were refused", seen=refused, expected=0)


def _is_back(lab: Lab, before: int) -> bool:
    """Return whether node2's agent has reconnected to the manager, according to its log.

    `before` is how many lines the log had before the connection was restored. Only later lines
    count.
    """
    return any("assignments.applied" in line for line in output_of(lab, _NODE)[before:])


def _path(lab: Lab) -> Path:
    return lab.mount_of(TWITTER) / TWITTER.target


def _files(lab: Lab) -> list[str]:
    return sorted(path.name for path in lab.mount_of(TWITTER).iterdir() if path.name[0] != ".")


def _expected_files() -> list[str]:
    return sorted((TWITTER.target, _UNLEASED))


def _listing(lab: Lab) -> list[str]:
    return ["ls", "-l", f"{lab.mount_of(TWITTER)}/..data/"]  # `exec` refuses a part of the files


LEND = Step(
    "Lease a credential",
    """Twitter's credential now has a lease of thirty seconds. The agent keeps renewing the lease,
    and wipes the file if no manager responds in time. Twitter also gets a second file, its
    settings, without a lease. That is the default: a node keeps its files, so an outage of the
    managers does not stop the services.""",
    _add_leases,
    _INVOLVED,
    expected="Twitter has two files, and only the credential has a lease.",
)
PLUG_IN = Step(
    "A cable that can be pulled",
    """Everything here runs on one machine, so a relay between node2's agent and the manager stands
    in for a network cable. The agent is restarted to use the relay. Twitter does not notice.""",
    _plug_in,
    _INVOLVED,
    expected="Twitter keeps running while its agent restarts.",
)
PULL = Step(
    "Pull the cable",
    """The agent cannot tell whether its machine was stolen or its network is down. It gets no
    response at all, not even an error.""",
    _pull_cable,
    _INVOLVED,
    expected="""When the lease expires, the agent wipes the credential. The file without a lease
    stays.""",
)
PLUG_IN_AGAIN = Step(
    "Plug it in again",
    "It was only a network outage. The node recovers without any manual step.",
    _plug_in_again,
    _INVOLVED,
    expected="The file returns with the newest version, and twitter resumes without a restart.",
)
