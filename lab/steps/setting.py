"""The first step of most scenarios: quietly creates the cluster, its secrets and its services."""

from strongroom.lab.machine.layout import NODES
from strongroom.lab.runtime.stage import SERVICES, Lab, Step
from strongroom.lab.steps import founding, placing


def _run(lab: Lab) -> None:
    with lab.narrator.briefly():
        founding.STEP.run(lab)
        placing.STEP.run(lab)
    lab.shell.run("strongroom", "status")
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("services get their secrets", lab.capabilities.why_no_delivery)
        return
    lab.shell.run("strongroom", "service", "ls")
    lab.narrator.observe("three services run, each with its secret", seen=_running(lab) == 3)


def _running(lab: Lab) -> int:
    return sum(lab.processes[service.name].is_running for service in SERVICES)


STEP = Step(
    "Set the stage",
    """The lab starts a cluster with two nodes. Red and blue run on node1, twitter on node2; each
    has its own secret. The tour (`strongroom lab`) explains this setup step by step.""",
    _run,
    (*NODES, "third-party", *(service.name for service in SERVICES)),
    expected="Each service has its own secret as a file in memory.",
)
