"""The exercise `ci-log`: a CI runner masks an API key in its log, but not the key's base64 form."""

import re

from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task

_ADD_MASK = "::add-mask::"
# Not in a line of the shell's trace.
_RESULT = re.compile(r"(?im)^(?!\+).*\b(200|ok|paid|payment|accepted|succe\w+)\b")


def _deploy(deployment: Deployment) -> None:
    with deployment.expecting_payment("the pipeline"):
        done = deployment.run(["sh", "-c", "bash pipeline.sh 2>&1"], {"API_KEY": deployment.key})
    log = deployment.public["ci.log"] = _mask(done.stdout, deployment.key)
    if done.code:
        deployment.record_failed_payment("the pipeline fails; see `public/ci.log`")
    elif not _RESULT.search(log):
        deployment.record_failed_payment(
            "`public/ci.log` does not show the result of the test payment; the lab looks for "
            "`200`, `OK`, `paid`, `payment`, `accepted` or `success`"
        )


def _mask(output: str, key: str) -> str:
    """Replace `key`, and each value registered with `::add-mask::`, with `***` in `output`.

    As in GitHub Actions, a new mask does not apply to earlier lines.
    """
    masks, log = [key], ""
    for line in output.splitlines(keepends=True):
        if line.lstrip().startswith(_ADD_MASK):
            masks += line.strip().removeprefix(_ADD_MASK).split()
        else:
            log += re.sub("|".join(map(re.escape, masks)), "***", line)
    return log


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="ci-log",
    title="The masked key in the CI log",
    idea="the limits of masking",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The shop's CI runs `shop/pipeline.sh` with the key for its payment provider, the
    third party. The logs are public, but the runner replaces the key with `***`. Yet a stranger
    has it.""",
    steps=(
        LEAK.create_find_step(
            "Find the key in `leaked/ci.log`, and write it to the file `found`.",
            """The runner masks only the exact value. Decode the long strings in the log with `echo
            STRING | base64 -d`. One of them is a user name, a colon and the key.""",
        ),
        leak.USE_STEP,
        LEAK.create_close_step(
            """The pipeline must still make its test payment, and show the result in the log. The
            lab's runner knows one command: a line `::add-mask::VALUE` masks that value from then
            on.""",
            """`set -x` prints each command with its variables filled in. A second line of
            `shop/pipeline.sh` prints the same value. After `deploy`, read `public/ci.log`.""",
        ),
        leak.RENEW_STEP,
        leak.REVOKE_STEP,
    ),
    lesson="""The runner masked the value that it knew, and the pipeline printed another form of it:
    once in a trace, and once in a list of variables. A mask hides only the form that you register,
    so it is safer to print nothing that is derived from a secret.""",
    set_up=LEAK.set_up,
    managers=(),
)
