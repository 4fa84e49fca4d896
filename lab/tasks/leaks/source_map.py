"""`source-map`: a key that is readable in a source map, and encoded in the bundle itself.

The lab has no JavaScript engine. Its customer sends the request that the bundle's `fetch` names.
"""

import base64
import json
import re
from typing import Any

import msgspec

from strongroom.lab.tasks import provider
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task

_FETCH = re.compile(r"""fetch\(\s*(?:settings\.(?P<setting>\w+)|["'`](?P<address>[^"'`]+))""")


def _deploy(deployment: Deployment) -> None:
    sources = {name: deployment.render(name) for name in ("settings.json", "checkout.js")}
    try:
        settings = msgspec.json.decode(sources["settings.json"], type=dict[str, Any])
    except msgspec.DecodeError as error:
        deployment.faults.append(f"the build fails at `shop/settings.json`: {error}")
        return
    packed = base64.b64encode(json.dumps(settings).encode()).decode()
    code = " ".join(re.sub(r"(?m)(^|\s)//.*", "", sources["checkout.js"]).split())
    deployment.public["app.min.js"] = f'const settings=JSON.parse(atob("{packed}"));\n{code}\n'
    if settings.get("sourceMap"):
        _add_source_map(deployment, sources)
    with deployment.expecting_payment("a customer's checkout"):
        _check_out(deployment, code, settings)


def _add_source_map(deployment: Deployment, sources: dict[str, str]) -> None:
    source_map = {
        "version": 3,
        "sources": list(sources),
        "sourcesContent": list(sources.values()),
        "names": [],
        "mappings": "AAAA;ACAA",  # each line of the bundle is one source
    }
    deployment.public["app.min.js.map"] = json.dumps(source_map, indent=1) + "\n"
    deployment.public["app.min.js"] += "//# sourceMappingURL=app.min.js.map\n"


def _check_out(deployment: Deployment, code: str, settings: dict[str, Any]) -> None:
    fetch = _FETCH.search(code)
    address = str(fetch["address"] or settings.get(fetch["setting"])) if fetch else ""
    key = str(settings.get("apiKey"))
    if address.startswith("/"):
        status, done = deployment.request(address, {"API_KEY": deployment.key})
        deployment.public["response.txt"] = done.stdout
        if status != 200:
            reason = done.stderr.strip().rpartition("\n")[2] or f"status {status}"
            deployment.faults.append(f"`shop/server.py` fails at {address}: {reason}")
    elif address != f"{deployment.lab.third_party_url}/payments":
        deployment.faults.append(
            "the checkout's `fetch` names neither `$API_URL/payments` nor a path of the shop's "
            "server, which begins with `/`"
        )
    elif provider.KEY.fullmatch(key):
        provider.accepts(deployment.lab, key)


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="source-map",
    title="The key in the browser",
    difficulty=Difficulty.EASY,
    minutes=10,
    text=f"""The shop's checkout runs in the browser, and pays at a third party. The build bundles
    `shop/checkout.js` with `shop/settings.json`, and fills in `$API_KEY` from the secret store. The
    developers searched the bundle for the key, and saw nothing.

    1. Find the key in `leaked/`, which any visitor can download, and write it to the file `found`.

    {leak.USE}

    3. Repair the leak, and make the leaked key useless. Customers must still be able to pay. The
    lab's customer runs no JavaScript: it posts to the address in the checkout's `fetch`.

    {leak.COMMANDS}""",
    hints=(
        """The bundle's last line names its source map, which has the original files for debuggers.
        Look for `apiKey` there. The backslashes are not a part of the key.""",
        """Without the map, the key is still in the bundle: decode the string in `atob`. So the
        browser must not get the key at all. `shop/server.py` can pay for it: set `payUrl` to that
        path, and remove `apiKey`.""",
        leak.REPLACE_HINT,
    ),
    solution=f"""\
grep apiKey leaked/app.min.js.map | grep -oE '[A-Za-z0-9_-]{{40}}' > found
refund found
sed -i -e '/apiKey/d' -e 's|$API_URL/payments|/api/pay|' shop/settings.json
{leak.REPLACE}""",
    lesson="""The source map made the key easy to read, but the bundle had it too. Whatever a
    browser can use, its user can read. Keep the key on a server, which decides what a visitor may
    do with it: pay, but not refund.""",
    set_up=LEAK.set_up,
    missing=LEAK.missing,
    managers=(),
)
