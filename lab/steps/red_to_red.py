"""The scenario `red-to-red`: two instances of the service `red` communicate over mutual TLS.

Their requests keep succeeding while their certificates are renewed. Connections from the service
`blue` are refused.
"""

from strongroom.lab.machine.layout import NODES, PYTHON
from strongroom.lab.runtime.stage import (
    BLUE,
    RED,
    Lab,
    Service,
    Step,
    on_node,
    output_of,
    start_copy,
)
from strongroom.lab.steps.placing import make_value

_INVOLVED = ("m1", *NODES, "red-node1", "red-node2", "blue-node1")
_FAR = on_node(RED, NODES[1])
_SERVER, _CLIENT = f"{RED.name}-{RED.node}", f"{RED.name}-{_FAR.node}"
_RED = "spiffe://strongroom.internal/service/red"
_BLUE = "spiffe://strongroom.internal/service/blue"
_RENEWALS = 2
_MANY = 100
_NOT_SHOWN = "services that know each other by their certificates"


def _enable_certificates(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    update = ("strongroom", "service", "update")
    everywhere = ("--constraint-rm", "node.labels.side==left", "--global")
    lab.shell.run(*update, RED.name, *everywhere, "--certificate")
    lab.shell.run(*update, BLUE.name, "--certificate")
    lab.shell.run(*lab.exec_words(RED, "ls", "-l", "/run/secrets/..data/"))
    lab.narrator.look_at(
        "tls.key: each node generated its own private key, which never leaves the node."
    )
    keys = [_digest(lab, service, "tls.key") for service in (RED, _FAR, BLUE)]
    lab.narrator.observe("distinct private keys", seen=len(set(keys) - {""}), expected=3)
    anchors = [_digest(lab, service, "ca.crt") for service in (RED, _FAR, BLUE)]
    lab.narrator.observe("both trust the same certificate authority", seen=len(set(anchors)) == 1)


def _start_calls(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    start_copy(lab, RED, _app(lab, "listen", 0))
    start_copy(lab, _FAR, _app(lab, "call", 0))
    lab.wait_until("red responds to red", lambda: len(output_of(lab, _CLIENT)) >= 3, *_ends())
    lab.narrator.output("\n".join(output_of(lab, _SERVER)[1:4]))
    lab.narrator.observe("requests that failed", seen=_list_failed_requests(lab), expected=[])


def _refuse(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    blue = lab.shell.attempt(*lab.exec_words(BLUE, *_app(lab, "call", 0), "3"))
    lab.narrator.observe("blue gets no response from red", seen=blue.code == 1)
    met = [line for line in output_of(lab, _SERVER) if line.startswith(f"{_BLUE} ")]
    lab.narrator.output("\n".join(met))
    refused = len(met) == 3 and all(line.endswith(" refused") for line in met)
    lab.narrator.observe("red saw a valid certificate that identifies blue", seen=refused)
    red = lab.shell.attempt(*lab.exec_words(RED, *_app(lab, "call", 0), "1"))
    lab.narrator.observe("control: red on the same node gets a response", seen=red.code == 0)
    lab.narrator.say("Now the other direction: blue listens, and red calls it by mistake.")
    start_copy(lab, BLUE, _app(lab, "listen", 1))
    deceived = lab.shell.attempt(*lab.exec_words(RED, *_app(lab, "call", 1), "1"))
    mismatch = deceived.code == 1 and "certificate is not valid for 'red'" in deceived.stdout
    lab.narrator.observe("red sends nothing to a server with blue's certificate", seen=mismatch)


def _renew(lab: Lab) -> None:
    if lab.capabilities.why_no_isolation:
        lab.narrator.not_shown(_NOT_SHOWN, lab.capabilities.why_no_isolation)
        return
    make_value(lab, f"{RED.secret}.2")
    new = str(lab.value_file(f"{RED.secret}.2"))
    lab.shell.run("strongroom", "secret", "rotate", RED.secret, new)
    lab.narrator.say(
        "A secret of the same service was rotated too: secrets and certificate are one set of "
        "files."
    )

    def renewed() -> bool:
        requests = len(output_of(lab, _CLIENT))
        return min(len(_serials(lab, end)) for end in _ends()) > _RENEWALS and requests > _MANY

    lab.wait_until("both certificates were renewed twice, during many requests", renewed, *_ends())
    for end, whose in ((_CLIENT, RED), (_SERVER, _FAR)):
        serials = _serials(lab, end)
        lab.narrator.output(f"certificates of red on {whose.node}: {', '.join(serials)}")
        check = f"renewed during the requests: red on {whose.node}"
        lab.narrator.observe(check, seen=len(serials) > _RENEWALS)
    lab.narrator.observe("requests that failed", seen=_list_failed_requests(lab), expected=[])
    running = [lab.processes[end].is_running for end in _ends()]
    lab.narrator.observe("nothing was restarted", seen=running, expected=[True, True])


def _app(lab: Lab, verb: str, number: int) -> list[str]:
    port = str(lab.layout.story_port(number))
    return [PYTHON, "-I", lab.app("mutual_tls.py"), verb, port, _RED]


def _ends() -> tuple[str, str]:
    return _SERVER, _CLIENT


def _list_failed_requests(lab: Lab) -> list[str]:
    """Return the TLS client's log lines for requests that got no response from the `red` server."""
    wanted = f"{_RED} "
    return [
        line
        for line in output_of(lab, _CLIENT)
        if not (line.startswith(wanted) and line.endswith(" answered"))
    ]


def _serials(lab: Lab, end: str) -> list[str]:
    """Return the serial numbers of the other end's certificates, as logged by the process `end`.

    `end` names the client or the server. Each number appears once, oldest first, so a new number
    shows a renewal.
    """
    met = [line.split()[1] for line in output_of(lab, end) if line.startswith(f"{_RED} ")]
    # Red on node1 has called itself once, as a control.
    own = _serials(lab, _CLIENT) if end == _SERVER else []
    return [serial for serial in dict.fromkeys(met) if serial not in own]


def _digest(lab: Lab, service: Service, name: str) -> str:
    done = lab.shell.look(*lab.exec_words(service, "sha256sum", f"/run/secrets/{name}"))
    return done.stdout.split()[0] if done.code == 0 else ""


GIVE = Step(
    "Certificates for services",
    """Red now runs on both nodes. One flag gives a service a certificate that contains only its
    name and works for both servers and clients. In this lab a certificate lasts twenty seconds
    instead of an hour, so that you can watch it being renewed.""",
    _enable_certificates,
    _INVOLVED,
    expected="Each copy of red has its own key, and both trust the same certificate authority.",
)
TALK = Step(
    "Red talks to red",
    """Red on node2 calls red on node1 ten times a second, each time over a new connection. Both
    ends require a certificate and check the name in it.""",
    _start_calls,
    _INVOLVED,
    expected="The calls succeed, because both certificates have red's name.",
)
REFUSE = Step(
    "Blue is refused",
    """Blue is a service of the same cluster, on the same node as red. Its certificate is as valid
    as red's, but it has the wrong name.""",
    _refuse,
    _INVOLVED,
    expected="Red does not respond to blue, and sends nothing to a server with blue's certificate.",
)
RENEW = Step(
    "Through several renewals",
    """The agents renew a certificate at a random point between 50 and 80 % of its lifetime, and
    swap the whole set of files. Both copies of red reload the files for their next connection.""",
    _renew,
    _INVOLVED,
    expected="The certificates change, and no call fails.",
)
