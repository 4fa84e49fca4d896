"""The exercise `in-the-log`: the example shop application writes its API key to its log.

The key appears in debug messages and in a rare error message.
"""

import secrets
import subprocess
import time
from collections.abc import Iterator

from strongroom.lab.machine.layout import PYTHON
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import decoding, provider, shop, supervisor
from strongroom.lab.tasks.task import Difficulty, Facts, Step, Task

_ORDERS = 12
_START_S = 10.0


def _set_up(lab: Lab) -> Facts:
    directory = shop.create(lab, "export API_KEY_FILE=api.key\nexport LOG_LEVEL=debug")
    key = provider.issue(lab)
    shop.write_key(directory / "api.key", key)
    shop.start(lab)
    for number in range(_ORDERS):
        shop.order(lab, "cake" if number == _ORDERS // 3 else "coffee")
    return {"stolen": [key]}


def _read_log(lab: Lab) -> bytes:
    log = lab.layout.task / supervisor.LOG
    return log.read_bytes() if log.is_file() else b""


def _judge_logging(lab: Lab, _facts: Facts) -> Iterator[str]:
    before = len(_read_log(lab))
    shop.order(lab)
    unknown = f"cake-{secrets.token_hex(2)}"
    shop.order(lab, unknown)
    log = _read_log(lab)
    shop.LOG_SERVICE.receive(lab.layout, log)  # a changed shop may write the file itself
    if key := provider.describe_key_in(lab, log[before:]):
        yield f"{key} is in {supervisor.LOG}, after one paid order and one that failed"
    if b"tea" not in log[before:] or unknown.encode() not in log[before:]:
        yield f"{supervisor.LOG} does not name the item of each order, paid or failed"
    if (lab.layout.task / "shop").is_dir() and _logs_key_at_debug_level(lab):
        yield "the shop logs its key as soon as somebody sets LOG_LEVEL=debug"


def _judge_new_key(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_order_faults(lab, facts, shop.LOG_SERVICE)


def _judge_revocation(lab: Lab, facts: Facts) -> Iterator[str]:
    yield from shop.find_stolen_keys(lab, facts)
    yield from shop.LOG_SERVICE.find_faults(lab, besides=facts["stolen"])


def _logs_key_at_debug_level(lab: Lab) -> bool:
    """Return whether the learner's shop application logs its API key at the `debug` level.

    To find out, a second copy of the shop runs with a dummy key. It gets one valid order and one
    invalid order, so that error messages are checked too.
    """
    key, port = secrets.token_hex(20), lab.layout.story_port(1)
    key_file = lab.value_file("made-up-key")
    shop.write_key(key_file, key)
    environment = {
        "API_KEY": key,
        "API_KEY_FILE": str(key_file),
        "API_PORT": str(lab.layout.third_party_port),
        "LOG_LEVEL": "debug",
        "SHOP_PORT": str(port),
    }
    with subprocess.Popen(
        [PYTHON, "-u", "shop.py"],
        cwd=lab.layout.task / "shop",
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as copy:
        deadline = time.monotonic() + _START_S
        try:
            while copy.poll() is None and time.monotonic() < deadline:
                if supervisor.order(port, "tea"):
                    break
                time.sleep(0.05)
            supervisor.order(port, "cake")
        finally:
            copy.kill()
        logged = copy.communicate()[0]
    files = [file.read_bytes() for file in lab.layout.task.rglob("*") if file.is_file()]
    is_written = any(decoding.find_keys(data, [key]) for data in (logged, *files))
    return is_written or bool(provider.find_valid_credentials(lab, logged))


TASK = Task(
    name="in-the-log",
    title="The key in the log",
    idea="no secret in a log",
    difficulty=Difficulty.MEDIUM,
    minutes=15,
    text="""Support attached `shop.log` to a public ticket, and the shop's key is in it. Make that
    key useless, and make sure that the shop logs no key again, at any log level. Orders must work,
    and support still needs a line with the item for each order, also for one that fails, such as
    `shop order cake`. A log service keeps a copy of every line.""",
    steps=(
        Step(
            "close the leak",
            _judge_logging,
            hints=(
                """`grep Bearer shop.log` shows the lines with the key. They are of more than one
                kind.""",
                """A higher log level hides only the debug lines, until somebody lowers it again.
                See which calls in `shop/shop.py` log `headers`.""",
            ),
            can_leak=True,
        ),
        Step(
            "give the shop a new key",
            _judge_new_key,
            hints=(
                """Fix the program first, and only then give it a new key in `shop/api.key`. A new
                key that has reached the log must be replaced too.""",
            ),
            can_leak=True,
        ),
        Step(
            "revoke the leaked key",
            _judge_revocation,
            hints=(shop.REVOKE_HINT,),
        ),
    ),
    lesson="""Logs are copied to more people and stored for longer than any secret should be. Never
    log whole requests, headers or settings, and look at the error paths too. Cleaning the log does
    not reach its copies, so revoke the key. Close the leak before you deploy the new one.""",
    set_up=_set_up,
    commands=shop.COMMANDS,
    managers=(),
)
