"""`error-page`: a connection string on a debug page, and in the message of a rare error."""

import socket

from strongroom.lab.layout import HOST
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task


def _deploy(deployment: Deployment) -> None:
    port = deployment.lab.layout.third_party_port
    deployment.public["server.log"] = ""
    with deployment.expecting_payment("an order"):
        if _order(deployment, "order.txt", "1", port) != 200:
            deployment.faults.append("a correct order fails; see `public/server.log`")
    mistyped = _order(deployment, "mistyped-order.txt", "two", port)
    logged = deployment.public["server.log"]
    with socket.socket() as closed:  # bound but not listening, so it refuses connections
        closed.bind((HOST, 0))
        outage = _order(deployment, "order-during-outage.txt", "1", closed.getsockname()[1])
    if min(mistyped, outage) < 400:
        deployment.faults.append("an order that fails gets no page with an error status")
    if deployment.public["server.log"] == logged:
        deployment.faults.append("an outage of the third party leaves no line in the server's log")


def _order(deployment: Deployment, page: str, count: str, port: int) -> int:
    settings = {"PAYMENTS_URL": f"http://shop:{deployment.key}@{HOST}:{port}/payments"}
    status, done = deployment.request(f"/order?count={count}", settings)
    deployment.public[page] = done.stdout
    deployment.public["server.log"] += done.stderr
    return status


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="error-page",
    title="The connection string on the error page",
    difficulty=Difficulty.MEDIUM,
    minutes=10,
    text=f"""`shop/server.py` reaches its payment provider, the third party, with a connection
    string. After each deployment, visitors place a correct order, a mistyped one, and one while the
    third party is down. Support pastes the server's log into public tickets.

    1. Find the key in the pages in `leaked/`, and write it to the file `found`.

    {leak.USE}

    3. Repair the leak, and make the leaked key useless. Orders must work, a failed order must still
    get an error page, and an outage must still be logged.

    {leak.COMMANDS}""",
    hints=(
        """A connection string has the form `scheme://user:password@host/path`. Read
        `leaked/mistyped-order.txt`; the password for payments is the key.""",
        """`DEBUG = False` cleans one page. After `deploy`, `grep -r shop: public` shows what is
        left: the message of an exception has the whole string, where the host would do.""",
        leak.REPLACE_HINT,
    ),
    solution=f"""\
sed -n 's|^PAYMENTS_URL = http://shop:\\(.*\\)@.*|\\1|p' leaked/mistyped-order.txt > found
refund found
sed -i -e 's/^DEBUG = True/DEBUG = False/' -e 's/{{PAYMENTS_URL}}/{{url.hostname}}/' shop/server.py
{leak.REPLACE}""",
    lesson="""The debug page hid settings by their names, and a URL did not look like a secret. With
    debugging off, an exception still carried the string to a page and to the log. Treat a
    connection string as a password, and test what your program says when it fails.""",
    set_up=LEAK.set_up,
    missing=LEAK.missing,
    managers=(),
)
