"""Fuzzes a real manager's API with schemathesis: `python -m tests.search.fuzz.api --examples 40`.

The requests are generated from the OpenAPI document of the main API (port 7443). They are sent as
an admin, and some name existing objects. The exit code is 1 in any of these cases:

- A response is a server error.
- A response violates its schema.
- An error message quotes the request's query or body.
"""

import argparse
import importlib
import json
import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final
from urllib.parse import unquote, urlencode

import hypothesis

from strongroom.cluster.api.openapi import declared_operations, describe
from strongroom.cluster.protocol.errors import ClusterError, InvalidRequest, MalformedMessage
from strongroom.cluster.protocol.https_client import request
from tests.harness.clusters.running import TRUST_DOMAIN, RunningCluster, running_cluster
from tests.harness.documentation.api_schema import validate_response

SHORTEST: Final = 8
"""The minimum length at which a string is unlikely to appear in a response by chance."""
FAILED: Final = 500
REFUSED: Final = 400
NAMES: Final = ("held", "idle", "red", "n1")
"""The names of existing objects, for use in the paths of generated requests.

The test's own operator is left out, because a generated request could otherwise delete it.
"""
SHOWN: Final = 20


def describe_api() -> dict[str, Any]:
    """Return the OpenAPI document of port 7443, with `NAMES` as choices for path parameters."""
    description = describe(
        "API", (declared for declared in declared_operations() if declared.listener == "api")
    )
    for methods in description["paths"].values():
        for operation in methods.values():
            for parameter in operation.get("parameters", ()):
                if parameter["in"] == "path" and parameter["schema"] == {"type": "string"}:
                    known = {"enum": list(NAMES)}
                    parameter["schema"] = {"anyOf": [known, {"type": "string", "minLength": 1}]}
    # Without `until`, Docker's stream of events never ends.
    description["paths"].pop("/events", None)
    return description


def list_strings(value: object) -> Iterator[str]:
    """Yield the strings in `value`, a JSON request, that an error response must not quote.

    Strings shorter than `SHORTEST` are left out, because they could match by chance.
    """
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from list_strings(key)
            yield from list_strings(inner)
    elif isinstance(value, list | tuple):
        for inner in value:
            yield from list_strings(inner)
    elif isinstance(value, str) and len(value) >= SHORTEST:
        yield value


class Judge:
    """Sends generated API requests, and collects the faulty responses.

    A response is faulty if it is a server error, violates its schema, or quotes the request in an
    error message.
    """

    def __init__(self, running: RunningCluster, described: dict[str, Any]) -> None:
        self._running = running
        self._described = json.dumps(described)
        """The API's OpenAPI document as JSON text.

        Its strings are public, so an error message is allowed to quote them.
        """
        assert running.operator is not None
        self._context = running.operator.context()
        self.statuses: Counter[str] = Counter()
        self.wrong: list[str] = []

    def send(self, case: Any) -> None:
        """Send the generated request `case`, and record a faulty response in `wrong`."""
        what = f"{case.method} {case.operation.path}"
        # A followed stream never ends. A write would refuse the parameter, and so test nothing.
        no_follow = {"follow": "false"} if case.method == "GET" else {}
        query = urlencode({**(case.query or {}), **no_follow}, doseq=True, errors="replace")
        body = case.body if isinstance(case.body, bytes | dict | list | str) else b""
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        try:
            response = request(
                [self._running.managers[0].api], case.method,
                case.formatted_path + (f"?{query}" if query else ""),
                body=content, context=self._context, trust_domain=TRUST_DOMAIN, timeout_s=60,
            )  # fmt: skip
        except InvalidRequest, MalformedMessage:
            self.statuses["not sent"] += 1  # h11 does not write such a path
            return
        except ClusterError as error:
            self.wrong.append(f"{what}: {type(error).__name__} {body!r:.300}")
            return
        self.statuses[f"{response.status // 100}xx"] += 1
        try:
            validate_response(case.method, case.formatted_path, response.status, response.body)
        except AssertionError as error:
            self.wrong.append(f"{what}: {error}")
        if response.status >= FAILED:
            self.wrong.append(f"{what}: {response.status} {response.body!r:.200} for {body!r:.300}")
        elif response.status >= REFUSED:
            self._check_refusal(what, case, response.body)

    def _check_refusal(self, what: str, case: Any, body: bytes) -> None:
        problem = json.loads(body)
        if not isinstance(problem.get("code"), str):
            self.wrong.append(f"{what}: no code in {body!r:.200}")
        sent = list_strings([case.query, case.body])
        # A message may name the object in the path, and the same text may be drawn for the body.
        public = self._described + unquote(case.formatted_path)
        shown = [text for text in sent if text in problem["message"] and text not in public]
        if shown:
            self.wrong.append(f"{what}: repeats {shown[0]!r} in {problem['message']!r}")


def main() -> int:
    """Fuzz every operation, print the failures, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.search.fuzz.api", description=__doc__)
    parser.add_argument("--examples", type=int, default=30, help="cases for each operation")
    arguments = parser.parse_args()
    schemathesis = importlib.import_module("schemathesis")  # of the venv for fuzzing alone
    with running_cluster(agents=1, engine="etcd") as running:
        for name in ("held", "idle"):
            running.create_secret(name, b"value")
        running.create_service("red", 20_003, "held")
        described = describe_api()
        judge = Judge(running, described)
        schema = schemathesis.openapi.from_dict(described)
        for result in schema.get_all_operations():
            operation = result.ok()
            _fuzz_operation(operation, judge, arguments.examples)
            progress = f"{operation.method.upper():7}{operation.path}  {dict(judge.statuses)}"
            sys.stdout.write(f"{progress}\n")
            sys.stdout.flush()
        judge.wrong += [
            line for line in running.managers[0].text().splitlines() if "request.failed" in line
        ]
        assert running.call("GET", "/v1/status").status < REFUSED
    sys.stdout.write(f"{dict(judge.statuses)}, {len(judge.wrong)} wrong\n")
    sys.stdout.write("".join(f"  {line}\n" for line in judge.wrong[:SHOWN]))
    return 1 if judge.wrong else 0


def _fuzz_operation(operation: Any, judge: Judge, examples: int) -> None:
    @hypothesis.settings(
        max_examples=examples, database=None, deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )  # fmt: skip
    @hypothesis.given(case=operation.as_strategy())
    def run(case: Any) -> None:
        judge.send(case)

    run()


if __name__ == "__main__":
    sys.exit(main())
