"""The exercise `never-revoked`: a stolen API key was replaced, but never revoked.

Both the thief and a forgotten nightly job are still using the old key.
"""

from collections.abc import Iterator

from strongroom.lab.machine.layout import PYTHON
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import provider, shop
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_JOB = """\
# The nightly report. It fetches the day's payments from the third party.
cd "$(dirname "$0")"
{python} - <<'PROGRAM'
from http.client import HTTPConnection
key = open(".report/token").read().strip()
connection = HTTPConnection("127.0.0.1", {port})
connection.request("POST", "/reports", headers={{"Authorization": "Bearer " + key}})
status = connection.getresponse().status
raise SystemExit(print("the report is written") if status == 200 else f"refused: {{status}}")
PROGRAM
"""


def _set_up(lab: Lab) -> Facts:
    directory = shop.create(lab, "export API_KEY_FILE=api.key")
    old = provider.issue(lab)
    shop.write_key(directory / "api.key", provider.issue(lab))
    jobs = lab.layout.task / "jobs"
    (jobs / ".report").mkdir(parents=True)
    shop.write_key(jobs / ".report" / "token", old)
    (jobs / "nightly.sh").write_text(_JOB.format(python=PYTHON, port=lab.layout.third_party_port))
    stolen = lab.value_file("stolen-key")
    shop.write_key(stolen, old)
    caller = [PYTHON, "-I", lab.app("twitter.py"), str(stolen), lab.third_party_url]
    lab.processes.start("thief", caller)
    shop.start(lab)
    return {"stolen": [old]}


def _judge_programs(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_order_faults(lab, facts)
    before = provider.list_credentials(lab.layout)
    job = lab.shell.look("bash", str(lab.layout.task / "jobs" / "nightly.sh"))
    used = {key.sha256 for key in provider.list_used(lab, before)}
    stolen = before[0].sha256  # the thief calls with it all the time
    if job.code or not used:
        yield "tonight's job would fail: the third party accepts no call from it"
    elif used == {stolen}:
        yield "a program in this directory still depends on the stolen key"
    elif (used - {stolen}) & shop.list_keys_in_use(lab):
        yield "the job and the shop share a key"


TASK = Task(
    name="never-revoked",
    title="Rotated, but never revoked",
    idea="revocation completes a rotation",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""A laptop with the company's key was stolen in spring. The shop got a new key on the
    same day, and the ticket was closed. Yet the third party's bill grows every second. Lock the
    thief out. Everything in this directory that calls the third party must still work afterwards,
    each program with a key of its own.""",
    steps=(
        Step(
            "lock the thief out",
            shop.find_stolen_keys,
            hints=(
                "Type `third-party list` twice. Whose calls are those, while nobody orders?",
                """A thief is using that key, so revoke it now, even if something else stops
                working.""",
            ),
        ),
        Step(
            "give each program a key of its own",
            _judge_programs,
            hints=(
                """Find everything that still has the old key: `grep -rlF -e BEGINNING .` searches
                for its first characters, also in hidden directories.""",
                """`bash jobs/nightly.sh` runs the job now. Give it a key of its own, so that the
                next rotation affects only one program.""",
            ),
        ),
    ),
    lesson="""A new key takes nothing away from a thief. A rotation ends when the old key is
    refused, so test that. While a thief is using a key, revoke it at once and accept the outage.
    That outage is short if you know who has which key, and each program has its own.""",
    set_up=_set_up,
    commands=shop.COMMANDS,
    managers=(),
)
