"""Flags for update policies and health checks, and their form in the API. Pure.

A request contains only what the flags name. The manager sets defaults and validates it.
"""

import json
from argparse import ArgumentTypeError, Namespace
from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.cli.arguments import Parser, count, duration, positive
from strongroom.cluster.protocol.answers import Answer
from strongroom.cluster.protocol.errors import InvalidRequest

_ACTIONS: Final = ("pause", "continue", "rollback")
_POLICY: Final = {
    "parallelism": (count, "N", "number of tasks that get the change at once; 0: all"),
    "delay": (duration, "TIME", "pause between two groups of tasks"),
    "canary": (count, "N", "number of tasks that get the change before all others"),
    "monitor": (duration, "TIME", "how long a task must stay healthy after the change"),
    "patience": (
        duration,
        "TIME",
        "timeout: a task that takes longer than this to apply the change has failed",
    ),
}
_SECONDS: Final = frozenset({"delay", "monitor", "patience"})
_HEALTH_TERMS: Final = {
    "interval": "interval_s",
    "timeout": "timeout_s",
    "retries": "retries",
    "replace": "replace_after_s",
}


def add_policy_flags(parser: Parser, prefix: str = "", suffix: str = "") -> None:
    """Add the flags of an update policy; `suffix` is appended to their help."""
    for name, (read, metavar, help_text) in _POLICY.items():
        parser.add_argument(
            f"--{prefix}{name}", type=read, metavar=metavar, help=f"{help_text}{suffix}"
        )
    action = "failure-action" if prefix else "on-failure"
    parser.add_argument(
        f"--{prefix}{action}",
        dest=f"{prefix.replace('-', '_')}on_failure",
        choices=_ACTIONS,
        help=f"what to do if a task fails: pause, continue or rollback{suffix}",
    )


def add_health_flags(parser: Parser, *, change: bool) -> None:
    """Add the flags of a health check; `change`: also the one that removes it."""
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument(
        "--health-cmd",
        type=command_word,
        action="append",
        metavar="WORD",
        help="health check command, run with the service's uid: exit status 0 means healthy; "
        'repeat the flag for each argument, or give one JSON list: \'["/bin/check", "-q"]\'',
    )
    kind.add_argument(
        "--health-url",
        metavar="URL",
        help="health check URL (http, on the node's loopback): status 2xx or 3xx means healthy",
    )
    kind.add_argument(
        "--health-process",
        action="store_true",
        help="health check: healthy while the process started by `strongroom-agent exec` is "
        "running",
    )
    if change:
        kind.add_argument("--health-none", action="store_true", help="remove the health check")
    parser.add_argument(
        "--health-interval", type=duration, metavar="TIME", help="time between two health checks"
    )
    parser.add_argument(
        "--health-timeout", type=duration, metavar="TIME", help="timeout for one health check"
    )
    parser.add_argument(
        "--health-retries",
        type=positive,
        metavar="N",
        help="number of consecutive failed checks after which a task is unhealthy",
    )
    parser.add_argument(
        "--health-replace",
        type=duration,
        metavar="TIME",
        help="move a task to another node once it has been unhealthy for this long (default: 0, "
        "never)",
    )


def command_of(given: Sequence[Sequence[str]]) -> list[str]:
    """Return the words of all flags. Refuses a whole command line in place of the program.

    A JSON list with one entry is taken as it is: a program's path may contain blanks.
    """
    words = [word for part in given for word in part]
    if isinstance(given[0], _Typed) and len(words[0].split()) != 1:
        line = json.dumps(words[0].split() + words[1:])
        raise InvalidRequest(
            f"the program's name contains spaces; to give a command with arguments, write '{line}'"
        )
    return words


class _Typed(tuple[str]):
    """One word that is no JSON list."""

    __slots__ = ()


def command_word(text: str) -> tuple[str, ...]:
    """Return the words in a JSON list, or the one word that `text` is."""
    if not text.startswith("["):
        return _Typed((text,))
    try:
        words = json.loads(text)
    except (ValueError, RecursionError):
        words = None
    if not isinstance(words, list) or not all(isinstance(word, str) for word in words):
        raise ArgumentTypeError("takes a word, or a JSON list of words")
    return tuple(words)


def policy_of(args: Namespace, prefix: str = "") -> Answer:
    """Return the policy from the flags, in the API's form."""
    given: Answer = {}
    for name in (*_POLICY, "on_failure"):
        value = getattr(args, f"{prefix.replace('-', '_')}{name}")
        if value is not None:
            given[f"{name}_s" if name in _SECONDS else name] = value
    return given


def policy_query(args: Namespace) -> list[tuple[str, str]]:
    """Return the same for a request whose body is a value."""
    return [(key, str(value)) for key, value in policy_of(args).items()]


def given_update(args: Namespace, present: object) -> Answer | None:
    """Return the present policy with the changes from the flags, or None if there are none."""
    given = policy_of(args, "update-")
    if not given:
        return None
    return {**(present if isinstance(present, Mapping) else {}), **given}


def given_health(args: Namespace, present: object) -> Answer | None:
    """Return the health check after the flags: a new kind, or the present one with new timing."""
    terms: Answer = {}
    for flag, field in _HEALTH_TERMS.items():
        value = getattr(args, f"health_{flag}")
        if value is not None:
            terms[field] = value
    kind: Answer = {}
    if args.health_cmd:
        kind = {"command": command_of(args.health_cmd)}
    elif args.health_url:
        kind = {"url": args.health_url}
    elif args.health_process:
        kind = {"process": True}
    if kind:
        return {**_terms_of(present), **kind, **terms}
    if not terms:
        return None
    if not isinstance(present, Mapping):
        raise InvalidRequest(
            "--health-interval, -timeout, -retries and -replace need a health check; add "
            "--health-cmd, --health-url or --health-process"
        )
    return {**present, **terms}


def _terms_of(present: object) -> Answer:
    known = present if isinstance(present, Mapping) else {}
    return {field: known[field] for field in _HEALTH_TERMS.values() if field in known}
