"""The step that creates a cluster of three managers, and joins two nodes to it."""

from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.runtime.stage import Idea, Lab, Question, Step
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS

_COPY_IS_REFUSED = "a manager token works only once: a second manager is refused"


def _run(lab: Lab) -> None:
    with lab.narrator.highlight():
        lab.narrator.say("Starting the cluster, which takes some seconds ...")
    _create_cluster(lab)
    _join_managers(lab)
    _show_managers(lab)
    if lab.capabilities.why_no_delivery:
        lab.narrator.not_shown("agents join and deliver", lab.capabilities.why_no_delivery)
        return
    for node in NODES:
        _join_agent(lab, node)
    _show_nodes(lab)


def _create_cluster(lab: Lab) -> None:
    lab.start_managers(*lab.managers)
    lab.narrator.say(
        """Each manager starts empty and listens only on its admin socket. The first manager creates
        the cluster and generates its keys. The unlock key goes to the operator and is never stored
        with the data. Tokens and keys are passed in files, because every user can read a command
        line."""
    )
    first = str(lab.layout.admin_socket(lab.managers[0]))
    options = ["--engine", lab.storage.engine, "--context", "lab"]
    key_file = ["--unlock-key-file", str(lab.layout.unlock_key)]
    lab.shell.run("strongroom", "init", "--admin-socket", first, *options, *key_file)


def _join_managers(lab: Lab) -> None:
    if lab.storage.engine == "sqlite" and not lab.narrator.is_brief:
        lab.narrator.not_shown("two more managers join", NEEDS_THREE_MANAGERS)
    spent = ""
    for name in lab.managers[1:]:
        token = str(lab.layout.private / f"{name}.token")
        lab.shell.run("strongroom", "token", "create", "--role", "manager", "--output", token)
        if spent and not lab.narrator.is_brief:
            with lab.narrator.highlight():
                refused = lab.shell.attempt(*_join_words(lab, name, spent))
            lab.narrator.observe(_COPY_IS_REFUSED, seen=refused.code != 0)
        lab.shell.run(*_join_words(lab, name, token))
        spent = token


def _join_words(lab: Lab, name: str, token: str) -> list[str]:
    return [
        *("strongroom", "join", "--admin-socket", str(lab.layout.admin_socket(name))),
        *("--manager", lab.join_addresses(), "--token-file", token),
        *("--unlock-key-file", str(lab.layout.unlock_key)),
    ]


def _show_managers(lab: Lab) -> None:
    lab.shell.show("strongroom", "status")
    lab.narrator.look_at("every manager is ready, and one of them is the leader.")
    status = lab.status()
    ready = [manager["name"] for manager in status["managers"] if manager["state"] == "ready"]
    leaders = [manager["name"] for manager in status["managers"] if manager["leader"]]
    lab.narrator.observe(
        "these managers are ready", seen=sorted(ready), expected=list(lab.managers)
    )
    lab.narrator.observe("exactly one manager is the leader", seen=len(leaders) == 1)


def _join_agent(lab: Lab, node: str) -> None:
    token = str(lab.layout.private / f"{node}.token")
    worker = ["--role", "worker", "--name", node, "--output", token]
    lab.shell.run("strongroom", "token", "create", *worker)
    data = ["--data-dir", str(lab.layout.node_data(node))]
    where = ["--manager", lab.join_addresses(), "--name", node, "--token-file", token]
    # With three managers, the refused join fills the screen.
    with lab.narrator.highlight(when=len(lab.managers) == 1 and node == NODES[0]):
        lab.shell.run("strongroom-agent", "join", *where, *data)
    lab.narrator.command(lab.agent_command(node), " &")
    lab.processes.start(node, lab.agent_command(node))
    lab.wait_until(f"{node} is ready", lambda: node in _ready_nodes(lab), node)
    side = "left" if node == NODES[0] else "right"
    lab.shell.run("strongroom", "node", "update", node, "--label-add", f"side={side}")


def _show_nodes(lab: Lab) -> None:
    lab.shell.show("strongroom", "node", "ls")
    lab.narrator.look_at(
        "MEMORY: how well the agent's tmpfs protects secrets, as the agent has verified."
    )
    lab.narrator.observe("these nodes are ready", seen=_ready_nodes(lab), expected=list(NODES))


def _ready_nodes(lab: Lab) -> list[str]:
    nodes = lab.shell.ask("strongroom", "node", "ls")
    return sorted(node["name"] for node in nodes if node["state"] == "ready")


STEP = Step(
    "Create the cluster",
    """Managers m1 to m3 each keep a copy of the secrets. On each of two nodes, an agent fetches
    secrets from them. To join, a machine needs a token from you.""",
    _run,
    (*MANAGERS, *NODES),
    text_on_sqlite="""One manager, m1, keeps the secrets. On each of two nodes, an agent fetches
    secrets from it. To join, a machine needs a token from you.""",
    question=Question(
        "A manager joins with its token. Can another join with a copy of it?",
        choices=("yes", "no"),
        answer="no",
        evidence=(_COPY_IS_REFUSED,),
        explanation="""A machine trades its token for a certificate, which identifies it from then
        on. A manager's used token is worthless to whoever finds it.""",
        ideas=(Idea.IDENTITY,),
        can_be_shown=lambda lab: len(lab.managers) > 1,
    ),
    is_setup=True,
)
