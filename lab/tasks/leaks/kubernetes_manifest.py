"""The exercise `kubernetes-manifest`: Kubernetes manifests contain two base64-encoded API keys.

The scanner detect-secrets finds only one of them, whatever random keys are generated. It recognises
the first key by the name of its YAML field. It misses the second key, which is inside a longer
value and has no quotes.
"""

import shlex
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from strongroom.lab.machine.installation import format_install_command
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks.leaks import leak, manifests
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task
from strongroom.lab.terminal.shell import LabError

_SCAN = "detect-secrets scan --all-files leaked"
# Without --no-verify, a scan sends some kinds of keys to their issuers.
_SCANNER = """\
set -o pipefail
[[ " $* " == *" scan "* ]] || exec {program} "$@"
{program} "$@" --no-verify | tee -a {reports}"""


def _deploy(deployment: Deployment) -> None:
    secrets = {"payments": {"API_KEY": deployment.key}}
    manifests.apply(deployment, secrets, ("Deployment", "CronJob"))


LEAK = leak.Leak(__name__, _deploy, keys=("KEY", "JOB_KEY"), is_repository_public=True)


def _reports(lab: Lab) -> Path:
    return lab.layout.private / "scanner-reports"


def _set_up(lab: Lab) -> Facts:
    if find_spec("detect_secrets") is None:
        raise LabError(
            "this exercise needs the scanner of the extra `lab`; install it with "
            f"`{format_install_command('detect-secrets==1.5.*')}`"
        )
    _reports(lab).touch()
    program = shlex.join([sys.executable, "-P", "-m", "detect_secrets"])
    script = _SCANNER.format(program=program, reports=shlex.quote(str(_reports(lab))))
    leak.write_word(lab.layout, "detect-secrets", script)
    return LEAK.set_up(lab)


def _judge_scan(lab: Lab, facts: Facts) -> Iterator[str]:
    leak.restore(lab.layout, facts, "leaked/")
    if "hashed_secret" not in _reports(lab).read_text():
        yield f"the scanner has reported nothing yet; run `{_SCAN}`"


TASK = Task(
    name="kubernetes-manifest",
    title="The manifest that the scanner missed",
    idea="the limits of scanners",
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""The repository with the shop's Kubernetes manifests was public for a day. No key for
    the third party, its payment provider, is there in clear text.""",
    steps=(
        Step(
            "run a scanner",
            _judge_scan,
            hints=(f"Type `{_SCAN}`.",),
            text="Run a real scanner on the public copy, and read `results` at the end.",
            commands={_SCAN: "reports what looks like a secret"},
            is_prerequisite=True,
        ),
        LEAK.create_find_step(
            """Has the scanner seen everything? Write each key in `leaked/` to the file `found`, one
            on each line.""",
            """Base64 is no encryption: `(echo STRING | base64 -d; echo) >> found`. The scanner
            looks for telling names and for whole values that look random. Read
            `leaked/cronjob.yaml`.""",
        ),
        leak.USE_STEP,
        LEAK.create_close_step(
            """The Deployment and the CronJob must still pay. In place of Kubernetes, the lab runs
            their commands once, with Secrets as variables or mounted files. The platform creates
            the Secret `payments` with `API_KEY` from its secret store, unless a manifest defines
            it.""",
            """A manifest should only refer to a Secret. If `check` names `shop/secret.yaml`,
            remove it. If it names the CronJob or its file, take the key out of the command, and add
            the `envFrom` of `shop/deployment.yaml`, indented like `command`.""",
        ),
        leak.RENEW_STEP,
        leak.REVOKE_STEP,
    ),
    lesson="""Anybody can decode the base64 in a manifest. The scanner reported the key in the
    Secret, and missed the same kind of key in the middle of a command. A finding is evidence of a
    leak, but an empty report is no evidence that there is none.""",
    set_up=_set_up,
    managers=(),
    needs_lab_extra=True,
)
