"""The tour step that kills a second manager of three, so that the cluster loses its majority.

Services can still read their secret files, but writes are refused.
"""

from strongroom.lab.machine.layout import MANAGERS, NODES
from strongroom.lab.runtime.stage import RED, Idea, Lab, Question, Step, output_of
from strongroom.lab.runtime.storage import NEEDS_THREE_MANAGERS
from strongroom.lab.steps.failover import STILL_READS, kill_manager, show_red_reads
from strongroom.lab.steps.placing import make_value
from strongroom.lab.steps.red_to_red import check_calls_continue
from strongroom.lab.terminal.shell import Done

_IS_REFUSED = "without a majority, a rotation is refused"


def _run(lab: Lab) -> None:
    if lab.storage.engine == "sqlite":
        lab.narrator.not_shown("one manager of three accepts no change", NEEDS_THREE_MANAGERS)
        return
    second, last = (name for name in lab.managers if name in lab.processes)
    earlier = len(output_of(lab, last))
    kill_manager(lab, second)
    with lab.narrator.highlight():
        lab.narrator.say(f"Waiting about ten seconds, until {last} knows that it is alone ...")

    def has_noticed() -> bool:
        return any("store.majority_lost" in line for line in output_of(lab, last)[earlier:])

    # A write that is sent earlier takes half a minute, and ends with an unknown outcome.
    lab.wait_until(f"{last} has lost the majority", has_noticed, last)
    lab.narrator.observe(_IS_REFUSED, seen="no majority" in rotate_red(lab).stderr)
    show_red_reads(lab)
    check_calls_continue(lab)


def rotate_red(lab: Lab) -> Done:
    """Try to rotate the secret of the service `red`, printing the command and its output."""
    new = f"{RED.secret}.2"
    make_value(lab, new)
    with lab.narrator.highlight():
        return lab.shell.attempt(
            "strongroom", "secret", "rotate", RED.secret, str(lab.value_file(new))
        )


STEP = Step(
    "Lose the majority",
    "A second manager dies. One of three is left, with a full copy of the secrets.",
    _run,
    (*MANAGERS, *NODES, "red"),
    question=Question(
        "What still works: reading secrets, rotating them, or nothing?",
        choices=("nothing", "only reading secrets", "reading and rotating"),
        answer="only reading secrets",
        evidence=(_IS_REFUSED, STILL_READS),
        explanation="""A change counts only when a majority has it, because the others might be cut
        off and still making changes. So a lone manager accepts none. The nodes keep their
        files.""",
        ideas=(Idea.RAFT,),
        can_be_shown=lambda lab: len(lab.managers) > 1 and not lab.capabilities.why_no_delivery,
    ),
)
