"""The tour step that creates secrets and services, and places the services on nodes.

It shows that each node receives only the secrets that its services use.
"""

import secrets

from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.runtime.stage import (
    BLUE,
    RED,
    SERVICES,
    TWITTER,
    Idea,
    Lab,
    Question,
    Service,
    Step,
)

_SIDES = {NODES[0]: "left", NODES[1]: "right"}


def _run(lab: Lab) -> None:
    start_third_party(lab)
    socket = str(lab.layout.third_party_socket)
    lab.shell.run(*lab.third_party("issue", socket, str(lab.value_file(TWITTER.secret))))
    _create_secrets(lab)
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("services get their secrets", lab.capabilities.why_no_delivery)
        return
    for service in SERVICES:
        _create_service(lab, service)
    for service in SERVICES:
        _start_service(lab, service)
    lab.wait_until("the third party was called", lambda: lab.usage()["accepted"][0] > 0, "twitter")
    lab.narrator.observe(
        "the third party accepts twitter's calls", seen=lab.usage()["refused"] == 0
    )
    if not lab.narrator.is_brief:
        _show_deliveries(lab)


def _show_deliveries(lab: Lab) -> None:
    for node in NODES:
        with lab.narrator.highlight():
            done = lab.shell.run("strongroom", "node", "exposure", node, "-q")
        needed = sorted(service.secret for service in SERVICES if service.node == node)
        lab.narrator.observe(
            f"{node} has received", seen=sorted(done.stdout.split()), expected=needed
        )


def start_third_party(lab: Lab) -> None:
    """Start the third party's API, and wait until it is up."""
    socket = str(lab.layout.third_party_socket)
    words = lab.third_party("serve", str(lab.layout.third_party_port), socket)
    lab.narrator.say(
        "This is the third party whose API twitter calls. It issues its own credentials."
    )
    lab.narrator.command(words, " &")
    lab.processes.start("third-party", words)

    def responds() -> bool:
        return lab.shell.look(*lab.third_party("usage", socket)).code == 0

    lab.wait_until("the third party's API is up", responds, "third-party")


def _create_secrets(lab: Lab) -> None:
    for service in (RED, BLUE):
        make_value(lab, service.secret)
    for service in SERVICES:
        file = str(lab.value_file(service.secret))
        with lab.narrator.highlight(when=service is TWITTER):
            lab.shell.run("strongroom", "secret", "create", service.secret, file)
    lab.shell.show("strongroom", "secret", "ls")
    lab.narrator.look_at(
        "the list shows names, sizes and versions. No operator command prints a value."
    )
    listed = [secret["name"] for secret in lab.shell.ask("strongroom", "secret", "ls")]
    wanted = sorted(service.secret for service in SERVICES)
    lab.narrator.observe("these secrets are stored", seen=sorted(listed), expected=wanted)


def make_value(lab: Lab, name: str) -> None:
    """Write a random example value to a private file."""
    file = lab.value_file(name)
    file.touch(0o600)
    file.write_text(secrets.token_urlsafe(24))


def _create_service(lab: Lab, service: Service) -> None:
    words = ["strongroom", "service", "create", service.name]
    words += ["--secret", f"source={service.secret},target={service.target}"]
    words += ["--constraint", f"node.labels.side=={_SIDES[service.node]}"]
    words += ["--uid", str(service.uid), "--gid", str(service.uid)]
    if service is BLUE and not lab.capabilities.why_no_isolation:
        words += ["--on-change-signal", "HUP"]
    with lab.narrator.highlight(when=service is TWITTER):
        lab.shell.run(*words)
    lab.shell.show("strongroom", "service", "ps", service.name)
    tasks = lab.shell.ask("strongroom", "service", "ps", service.name)
    placed = [task["node"] for task in tasks]
    lab.narrator.observe(f"{service.name} is placed on", seen=placed, expected=[service.node])


def _start_service(lab: Lab, service: Service) -> None:
    lab.narrator.command(lab.service_command(service), " &")
    process = lab.processes.start(service.name, lab.service_command(service))

    def has_output() -> bool:
        return bool(process.last_lines())

    lab.wait_until(f"{service.name} has read its secret", has_output, service.name)
    lab.narrator.output("\n".join(process.last_lines()))


STEP = Step(
    "Create secrets, place services",
    """You store three secrets in the managers, one for each service. You place red and blue on
    node1 (labelled side=left), and twitter on node2 (side=right).""",
    _run,
    (*MANAGERS, *NODES, "third-party", "red", "blue", "twitter"),
    question=Question(
        "Which secrets does node2 receive?",
        choices=("all three", "only twitter's", "none"),
        answer="only twitter's",
        evidence=("node2 has received",),
        explanation="""Managers send a secret only to the nodes whose services need it. A node
        cannot leak what it never had.""",
        ideas=(Idea.LEAST_PRIVILEGE,),
    ),
    is_setup=True,
)
