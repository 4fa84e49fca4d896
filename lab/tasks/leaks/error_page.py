"""The exercise `error-page`: a web server leaks a connection string that contains an API key.

The string appears on a debug page, and in a rare error message.
"""

import re
import socket

from strongroom.lab.machine.layout import HOST
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task

_DEBUG_OUTPUT = re.compile(r'Traceback \(most|File ".*", line \d|\b(CURRENCY|SESSION_KEY)\b')


def _deploy(deployment: Deployment) -> None:
    port = deployment.lab.layout.third_party_port
    deployment.public["server.log"] = ""
    with deployment.expecting_payment("an order"):
        correct, usual_log = _order(deployment, "order.txt", "1", port)
        if correct != 200:
            deployment.record_failed_payment("a correct order fails; see `public/server.log`")
    mistyped, _ = _order(deployment, "mistyped-order.txt", "two", port)
    _order(deployment, "order-with-debug-parameter.txt", "two&debug=1", port)
    with socket.socket() as closed:  # bound but not listening, so it refuses connections
        closed.bind((HOST, 0))
        outage, log = _order(deployment, "order-during-outage.txt", "1", closed.getsockname()[1])
    if min(mistyped, outage) < 400:
        deployment.faults.append("an order that fails gets no page with an error status")
    if not log or (correct == 200 and log == usual_log):
        deployment.faults.append("an outage leaves no line in the server's log, its standard error")
    pages = [name for name in deployment.public if name != "server.log"]
    if debug := [name for name in pages if _DEBUG_OUTPUT.search(deployment.public[name])]:
        deployment.faults.append(f"visitors see a traceback or settings in `public/{debug[0]}`")


def _order(deployment: Deployment, page: str, count: str, port: int) -> tuple[int, str]:
    """Order `count` items from the learner's shop; return the HTTP status and the server's log.

    `port` is where the shop will look for the payment API. The response counts as published, and is
    saved in `deployment.public[page]`.
    """
    settings = {"PAYMENTS_URL": f"http://shop:{deployment.key}@{HOST}:{port}/payments"}
    status, done = deployment.request(f"/order?count={count}", settings)
    deployment.public[page] = done.stdout
    deployment.public["server.log"] += done.stderr
    return status, done.stderr


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="error-page",
    title="The connection string on the error page",
    idea="no secret in an error message",
    difficulty=Difficulty.MEDIUM,
    minutes=10,
    text="""`shop/server.py` reaches its payment provider, the third party, with a connection
    string. After each deployment, visitors place a correct order, a mistyped one, and one while
    the third party is down. Support pastes the server's log into public tickets.""",
    steps=(
        LEAK.create_find_step(
            "Find the key in the pages in `leaked/`, and write it to the file `found`.",
            """A connection string has the form `scheme://user:password@host/path`. Read
            `leaked/mistyped-order.txt`; the password for payments is the key.""",
        ),
        leak.USE_STEP,
        LEAK.create_close_step(
            """Orders must work. A failed order must still get an error page, without tracebacks or
            settings. An outage must still be logged, to standard error.""",
            """`DEBUG = False` cleans one page. After `deploy`, `grep -r shop: public` shows what is
            left: the message of an exception has the whole string, where the host would do.""",
        ),
        leak.RENEW_STEP,
        leak.REVOKE_STEP,
    ),
    lesson="""The debug page hid settings by their names, and a URL did not look like a secret. With
    debugging off, an exception still carried the string to a page and to the log. Treat a
    connection string as a password, and test what your program says when it fails.""",
    set_up=LEAK.set_up,
    managers=(),
)
