"""A fake external service (the third party), and the rotation hook that changes its credentials.

The service is just two files: the accepted credentials, and a log of hook calls. At first, it
accepts only the secret's current value.

The hook is a standalone program that imports nothing from this project. Repeating a call with the
same operation id has no further effect.

The hook simulates two kinds of error. Some operations fail on every attempt. Others take effect,
but report a failure the first time.
"""

import hashlib
import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

HOOK: Final = "party"
"""Name of the hook."""
_PROGRAM: Final = '''#!{python} -I
"""An idempotent hook that changes the fake third party's credentials."""
import base64, fcntl, hashlib, json, os, sys, time

BASE = {base!r}
call = json.load(sys.stdin)
operation, action = call["operation"], call["action"]
digest = lambda text: hashlib.sha256(base64.b64decode(text)).hexdigest()[:16]
with open(BASE + "/lock", "w") as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    try:
        with open(BASE + "/state") as file:
            state = json.load(file)
    except FileNotFoundError:
        first = [digest(call["previous"]["value"])]
        state = {{"accepted": first, "known": {{}}, "done": {{}}, "calls": {{}}}}
    for side in ({{"version": call["version"], "value": call["value"]}}, call["previous"]):
        if side["value"] is not None:
            state["known"][str(side["version"])] = digest(side["value"])
    new = state["known"].get(str(call["version"]))
    old = state["known"].get(str(call["previous"]["version"]))
    done = state["done"].setdefault(operation, [])
    again = action in done or "retire" in done or "rollback" in done
    drawn = hashlib.sha256((operation + action).encode()).digest()
    count = state["calls"][operation + action] = state["calls"].get(operation + action, 0) + 1
    yes = again or not (action in ("prepare", "confirm") and drawn[0] < {refused})
    if action == "confirm" and new not in state["accepted"]:
        yes = again
    if yes and not again:
        accepted = set(state["accepted"])
        if action == "prepare":
            accepted.add(new)
        elif action == "retire":
            accepted.discard(old)
        elif action == "rollback":
            accepted.discard(new)
            accepted.add(old)
        state["accepted"] = sorted(accepted)
        done.append(action)
    lost = yes and count == 1 and drawn[1] < 64
    with open(BASE + "/state.new", "w") as file:
        json.dump(state, file)
    os.rename(BASE + "/state.new", BASE + "/state")
    line = [time.monotonic(), operation, action, call["version"], yes, again, state["accepted"]]
    with open(BASE + "/log", "a") as log:
        log.write(json.dumps(line) + "\\n")
    time.sleep(drawn[2] / 500)
sys.exit(0 if yes and not lost else 1)
'''
REFUSED: Final = 32
"""The hook refuses about this many of every 256 `prepare` or `confirm` actions for good."""


@dataclass(frozen=True, slots=True)
class Call:
    """One call of the hook, as recorded in the fake external service's log."""

    at: float
    operation: str
    action: str
    version: int
    yes: bool
    again: bool
    accepted: tuple[str, ...]
    """The digests of the credentials that the third party accepts after this call."""


@dataclass(frozen=True, slots=True)
class Issued:
    """The digest of a credential that a manager issued to a node, and when that happened.

    `start` and `end` are the times at which the node's request began and ended.
    """

    start: float
    end: float
    digest: str


def hash_credential(value: bytes) -> str:
    """Return the short SHA-256 digest by which the fake external service knows a credential."""
    return hashlib.sha256(value).hexdigest()[:16]


def set_up(base: Path) -> Path:
    """Write the hook program into `base/hooks`, and return that directory.

    Also creates `base/party` for the fake external service's state and log.
    """
    hooks, party = base / "hooks", base / "party"
    for directory in (hooks, party):
        directory.mkdir(mode=0o755)
    program = hooks / HOOK
    program.write_text(_PROGRAM.format(python=sys.executable, base=str(party), refused=REFUSED))
    program.chmod(0o755)
    return hooks


def load_hook_calls(base: Path) -> list[Call]:
    """Return all hook calls in the log of the fake external service under `base`."""
    log = base / "party" / "log"
    if not log.exists():
        return []
    lines = map(json.loads, log.read_text().splitlines())
    return [
        Call(at, operation, action, version, yes, again, tuple(accepted))
        for at, operation, action, version, yes, again, accepted in lines
    ]


def check_credentials(
    hook_calls: Sequence[Call], issued: Iterable[Issued], pushed: Iterable[tuple[int, float]]
) -> Iterator[str]:
    """Check that the cluster only handed out credentials that the third party accepted.

    Yields a message for each breach of these rules:

    - The hook must prepare a version before it becomes primary. `pushed` lists each new primary
      version, with the time when it was first seen.
    - Each credential in `issued` must be valid at some moment while the node was requesting it.
      Requests before the first hook call are not checked.
    """
    for version, at in pushed:
        ready = (
            call.at for call in hook_calls if (call.action, call.version) == ("prepare", version)
        )
        if min(ready, default=at + 1) > at:
            yield f"version {version} is primary, and the third party was not prepared for it"
    for credential in issued:
        if not hook_calls or credential.start < hook_calls[0].at:
            continue  # the accepted credentials are unknown before the first hook call
        if not any(
            credential.digest in accepted
            for accepted in _list_accepted_between(hook_calls, credential.start, credential.end)
        ):
            yield (
                f"what a node was issued between {credential.start:.2f} and {credential.end:.2f} "
                "was accepted at no moment of that"
            )


def _list_accepted_between(
    hook_calls: Sequence[Call], start: float, end: float
) -> Iterator[tuple[str, ...]]:
    """Yield each set of credentials that was accepted at some time between `start` and `end`."""
    for index, call in enumerate(hook_calls):
        until = hook_calls[index + 1].at if index + 1 < len(hook_calls) else end
        if call.at <= end and until >= start:
            yield call.accepted
