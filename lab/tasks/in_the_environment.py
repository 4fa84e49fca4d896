"""The exercise `in-the-environment`: an API key leaks through an environment variable.

A monitoring process inherits the variable, and sends it to the monitoring vendor.
"""

import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import provider, shop
from strongroom.lab.tasks.recipient import Recipient
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_REPORT = "sent-to-vendor.txt"
_VENDOR = Recipient("the vendor")
_MONITOR = """\
# The vendor's monitoring agent. It sends diagnostics when it starts, and stays.
{{ date; env; }} | {send} ../{report}
exec sleep infinity
"""


def _set_up(lab: Lab) -> Facts:
    directory = shop.create(lab, 'export API_KEY="$(cat api.key)"\nsh monitor.sh &')
    key = provider.issue(lab)
    shop.write_key(directory / "api.key", key)
    send = shlex.quote(str(_VENDOR.write_sender(lab.layout, "send-to-vendor")))
    (directory / "monitor.sh").write_text(_MONITOR.format(send=send, report=_REPORT))
    shop.start(lab)
    return {"stolen": [key]}


def _judge_processes(lab: Lab, facts: Facts) -> Iterator[str]:
    revoked = [] if shop.order(lab) == 200 else facts["stolen"]
    processes = shop.list_processes(lab)
    if not processes:
        yield "`shop restart` does not start the shop"
    for pid in processes:
        for part, place in (("environ", "environment"), ("cmdline", "command line")):
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                process = Path("/proc") / str(pid)
                if key := provider.describe_key_in(lab, (process / part).read_bytes(), revoked):
                    name = (process / "comm").read_text().strip()
                    yield f"{key} is in the {place} of process {pid} ({name})"


def _judge_new_key(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_order_faults(lab, facts, _VENDOR)


def _judge_revocation(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_stolen_keys(lab, facts)
    report = lab.layout.task / _REPORT
    if report.is_file():
        _VENDOR.receive(lab.layout, report.read_bytes())
    yield from _VENDOR.find_faults(lab, besides=facts["stolen"])


TASK = Task(
    name="in-the-environment",
    title="The key in the environment",
    idea="files instead of environment variables",
    difficulty=Difficulty.EASY,
    minutes=10,
    text=f"""The shop gets its key in an environment variable. The vendor of its monitoring agent
    writes that they found this key in `{_REPORT}`, although nobody gave it to the agent. Make that
    key useless. Orders must work, and no process of the shop may have a valid key in its
    environment or its command line.""",
    steps=(
        Step(
            "close the leak",
            _judge_processes,
            hints=(
                """`xargs -0 -n1 < /proc/$(shop pid)/environ` prints the shop's environment. Every
                program that `shop/start.sh` starts inherits it.""",
                """The top of `shop/shop.py` names another way to pass the key. The name of a file
                is no secret.""",
            ),
        ),
        Step(
            "give the shop a new key",
            _judge_new_key,
            hints=(
                """Change `shop/start.sh` first, and only then restart the shop with a new key.
                Otherwise the vendor gets the new key too, and you must replace and revoke that one
                as well.""",
            ),
        ),
        Step(
            "revoke the leaked key",
            _judge_revocation,
            hints=(shop.REVOKE_HINT,),
        ),
    ),
    lesson="""Every child process inherits the environment, and crash reports, `docker inspect` and
    /proc show it, even after the program has unset the variable. Pass the name of a file instead. A
    file has permissions, and is read only by a program that asks for it.""",
    set_up=_set_up,
    commands=shop.COMMANDS,
    managers=(),
)
