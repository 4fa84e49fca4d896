"""`ci-log`: the runner masks the key in the log, but not its base64."""

from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task


def _deploy(deployment: Deployment) -> None:
    with deployment.expecting_payment("the pipeline"):
        done = deployment.run(["sh", "-c", "bash pipeline.sh 2>&1"], {"API_KEY": deployment.key})
    deployment.public["ci.log"] = done.stdout.replace(deployment.key, "***")
    if done.code:
        deployment.faults.append("the pipeline fails; see `public/ci.log`")
    elif "test payment: 200" not in done.stdout:
        deployment.faults.append("`public/ci.log` does not show the result of the test payment")


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="ci-log",
    title="The masked key in the CI log",
    difficulty=Difficulty.EASY,
    minutes=10,
    text=f"""The shop's CI runs `shop/pipeline.sh` with the key for its payment provider, the third
    party. The logs are public, but the runner replaces the key with `***`. Yet a stranger has it.

    1. Find the key in `leaked/ci.log`, and write it to the file `found`.

    {leak.USE}

    3. Repair the leak, and make the leaked key useless. The pipeline must still make its test
    payment, and show the result in the log.

    {leak.COMMANDS}""",
    hints=(
        """The runner masks only the exact value. Decode the long strings in the log with `echo
        STRING | base64 -d`. One of them is a user name, a colon and the key.""",
        """`set -x` prints each command with its variables filled in. A second line of
        `shop/pipeline.sh` prints the same value. After `deploy`, read `public/ci.log`.""",
        leak.REPLACE_HINT,
    ),
    solution=f"""\
sed -n 's/^CI_LOGIN=//p' leaked/ci.log | base64 -d | cut -d: -f2 > found
refund found
sed -i -e '/^set -x/d' -e '/^env /d' shop/pipeline.sh
{leak.REPLACE}""",
    lesson="""The runner masked the value that it knew, and the pipeline printed another form of it:
    once in a trace, and once in a list of variables. Masking catches some accidents. Do not print
    anything that is derived from a secret.""",
    set_up=LEAK.set_up,
    missing=LEAK.missing,
    managers=(),
)
