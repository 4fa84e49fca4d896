"""The exercise `source-map`: an API key leaks through a JavaScript bundle and its source map.

The source map has the key in plaintext, and the bundle has it in base64.

The lab cannot run JavaScript. To simulate a customer, it finds the first `fetch` call in the
bundle, and requests that URL itself.
"""

import base64
import json
import re
from typing import Any
from urllib.parse import urljoin

import msgspec

from strongroom.lab.tasks import provider
from strongroom.lab.tasks.leaks import leak
from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.tasks.task import Difficulty, Task

_FETCH = re.compile(r"\bfetch\(([^,)]*)")
_COMMENT = re.compile(r"(?ms)(^|\s)(//.*?$|/\*.*?\*/)")
_TERM = re.compile(r"""(["'`])(?P<string>.*?)\1|(?P<name>[\w.$]+)""")
_DEPTH = 5
"""How deeply `_evaluate` follows constants that refer to other constants."""


def _deploy(deployment: Deployment) -> None:
    has_settings = (deployment.shop / "settings.json").exists()
    names = ("settings.json", "checkout.js") if has_settings else ("checkout.js",)
    sources = {name: deployment.render(name) for name in names}
    text = sources.get("settings.json", "").strip() or "{}"
    try:
        settings = msgspec.json.decode(text, type=dict[str, Any])
    except msgspec.DecodeError as error:
        deployment.faults.append(f"the build fails at `shop/settings.json`: {error}")
        return
    packed = base64.b64encode(json.dumps(settings).encode()).decode()
    code = _COMMENT.sub("", sources["checkout.js"])
    minified = " ".join(code.split())
    deployment.public["app.min.js"] = f'const settings=JSON.parse(atob("{packed}"));\n{minified}\n'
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
    address = _evaluate(fetch[1], code, settings) if fetch else ""
    key = str(settings.get("apiKey"))
    if address and "://" not in address:
        path = urljoin("/", address)
        status, done = deployment.request(path, {"API_KEY": deployment.key})
        deployment.public["response.txt"] = done.stdout
        if status != 200:
            reason = done.stderr.strip().rpartition("\n")[2] or f"status {status}"
            deployment.record_failed_payment(f"`shop/server.py` fails at {path}: {reason}")
    elif address != f"{deployment.lab.third_party_url}/payments":
        deployment.faults.append(
            "the checkout's `fetch` names neither `$API_URL/payments` nor a path of the shop's "
            "server; the lab reads strings, `settings.NAME` and constants, also joined with `+`"
        )
    elif provider.KEY.fullmatch(key):
        provider.accepts(deployment.lab, key)


def _evaluate(expression: str, code: str, settings: dict[str, Any], depth: int = 0) -> str:
    """Compute the value of a JavaScript string expression, such as `BASE + "/pay"`.

    `code` is the JavaScript source that defines the constants. `settings` has the fields of the
    JavaScript object of that name. An unknown name, such as `location.origin`, counts as an empty
    string.
    """
    if depth > _DEPTH:
        return ""
    expression = re.sub(r"\$\{(.*?)}", r"` + \1 + `", expression)
    expression = re.sub(r"""\[["'](\w+)["']]""", r".\1", expression)
    value = ""
    for term in _TERM.finditer(expression):
        name = term["name"]
        if name is None:
            value += term["string"]
        elif constant := re.search(rf"(?:const|let|var)\s+{re.escape(name)}\s*=\s*([^;\n]+)", code):
            value += _evaluate(constant[1], code, settings, depth + 1)
        elif name.startswith("settings.") or re.search(r"}\s*=\s*settings\b", code):
            value += str(settings.get(name.removeprefix("settings."), ""))
    return value


LEAK = leak.Leak(__name__, _deploy)
TASK = Task(
    name="source-map",
    title="The key in the browser",
    idea="no secret in a client",
    difficulty=Difficulty.EASY,
    minutes=10,
    text="""The shop's checkout runs in the browser, and pays at a third party. The build
    bundles `shop/checkout.js` with `shop/settings.json`, and fills in `$API_KEY` from the
    secret store. The developers searched the bundle for the key, and saw nothing.""",
    steps=(
        LEAK.create_find_step(
            """Find the key in `leaked/`, which any visitor can download, and write it to the file
            `found`.""",
            """The bundle's last line names its source map, which has the original files for
            debuggers. Look for `apiKey` there. The backslashes are not a part of the key.""",
        ),
        leak.USE_STEP,
        LEAK.create_close_step(
            """Customers must still be able to pay. The lab's customer runs no JavaScript: it posts
            to the address in the checkout's first `fetch`, which can be a string, a setting or a
            constant.""",
            """Without the map, the key is still in the bundle: decode the string in `atob`. So the
            browser must not get the key at all. `shop/server.py` can pay for it: set `payUrl` to
            that path, and remove `apiKey`.""",
        ),
        leak.RENEW_STEP,
        leak.REVOKE_STEP,
    ),
    lesson="""The source map made the key easy to read, but the bundle had it too. Whatever a
    browser can use, its user can read. Keep the key on a server, which decides what a visitor may
    do with it: pay, but not refund.""",
    set_up=LEAK.set_up,
    managers=(),
)
