"""Defines the flags for update policies and health checks, and converts them for the API.

The module does no I/O. A request contains only the settings that were given as flags. The manager
fills in the defaults and validates the request.
"""

import json
import shlex
from argparse import ArgumentTypeError, Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.cli.shared.arguments import (
    Parser,
    count,
    duration,
    hide_spellings,
    not_empty,
    positive,
)
from strongroom.cluster.protocol.api.rollouts import UpdatePolicy
from strongroom.cluster.protocol.api.service_specs import Health, HealthDraft, UpdateDraft
from strongroom.cluster.protocol.errors import InvalidRequest

_ACTIONS: Final = ("pause", "continue", "rollback")
_POLICY: Final = {
    "parallelism": (count, "N", "number of tasks that get the change at once; 0 means all", "0"),
    "delay": (duration, "TIME", "pause between two groups of tasks", "0s"),
    "canary": (count, "N", "number of tasks that get the change before all others", "0"),
    "monitor": (duration, "TIME", "how long a task must stay healthy after the change", "0s"),
    "patience": (
        duration,
        "TIME",
        "how long a task may take to apply the change; under an update policy, a slower task fails",
        "60s",
    ),
}


def add_policy_flags(parser: Parser, *, for_rotation: bool = False) -> None:
    """Add the flags that control how a change is rolled out, such as `--update-canary`.

    They set a service's policy. With `for_rotation`, they override it for one rotation, and also
    have a spelling without `update-`.
    """
    suffix = " (default for a new service: {})"
    if for_rotation:
        suffix = " (default: the services' update policy)"

    def add(name: str, other: str, help_text: str, default: str, **how: object) -> None:
        flags = [f"--update-{name}", *([f"--{other}"] if for_rotation else [])]
        parser.add_argument(*flags, help=help_text + suffix.format(default), **how)

    for name, (read, metavar, help_text, default) in _POLICY.items():
        add(name, name, help_text, default, type=read, metavar=metavar)
    help_text = "what to do if a task fails: pause, continue or rollback"
    add("failure-action", "on-failure", help_text, "pause", choices=_ACTIONS)


def add_health_flags(parser: Parser, *, change: bool) -> None:
    """Add the flags of a health check; with `change`, also add `--health-rm`."""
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
        type=not_empty,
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
        removal = kind.add_argument(
            "--health-rm", "--health-none", action="store_true", help="remove the health check"
        )
        hide_spellings(removal)
    parser.add_argument(
        "--health-interval",
        type=duration,
        metavar="TIME",
        help="time between two health checks (default for a new check: 1s)",
    )
    parser.add_argument(
        "--health-timeout",
        type=duration,
        metavar="TIME",
        help="timeout for one health check (default for a new check: 5s)",
    )
    parser.add_argument(
        "--health-retries",
        type=positive,
        metavar="N",
        help="number of consecutive failed checks after which a task is unhealthy (default for "
        "a new check: 3)",
    )
    parser.add_argument(
        "--health-replace",
        type=duration,
        metavar="TIME",
        help="move a task to another node once it has been unhealthy for this long (default "
        "for a new check: 0s, which means never)",
    )


def command_of(given: Sequence[Sequence[str]]) -> list[str]:
    """Join the values of a repeated flag such as `--health-cmd` into one argument list.

    Raises InvalidRequest if the program's name contains spaces: the user has probably passed a
    whole command line by mistake. A path that really contains spaces can be given in a JSON list.
    """
    words = [word for part in given for word in part]
    if isinstance(given[0], _Typed) and len(words[0].split()) != 1:
        listed = shlex.quote(json.dumps(_split_line(words[0], words[1:])))
        raise InvalidRequest(
            f"the program's name contains spaces; to give a command with arguments, write {listed}"
        )
    return words


def _split_line(line: str, more: Sequence[str]) -> list[str]:
    """Convert a command line to an argument list, and append the arguments in `more`.

    If `line` needs a shell, the result runs it with `/bin/sh -c`.
    """
    if line.startswith("/") and shlex.join(line.split()) == line:
        return [*line.split(), *more]
    return ["/bin/sh", "-c", " ".join([line, *map(shlex.quote, more)])]


class _Typed(tuple[str]):
    """Marks an argument that the user typed as plain text, not as a JSON list.

    `command_of` needs to know this: it allows spaces in a program's name only in a JSON list.
    """

    __slots__ = ()


def command_word(text: str) -> tuple[str, ...]:
    """Parse a flag value that is either a JSON list of arguments or a single argument."""
    if not text.startswith("["):
        return _Typed((text,))
    try:
        words = json.loads(text)
    except ValueError, RecursionError:
        words = None
    if not isinstance(words, list) or not all(isinstance(word, str) for word in words):
        raise ArgumentTypeError(
            """takes a word, or a JSON list of words, such as '["/bin/sh", "-c", "LINE"]'"""
        )
    return tuple(words)


def has_step_flags(args: Namespace) -> bool:
    """Return whether any update policy flag, such as `--update-canary`, was given.

    `--update-failure-action` does not count.
    """
    return any(getattr(args, f"update_{name}") is not None for name in _POLICY)


def given_update(args: Namespace, present: UpdatePolicy | None) -> UpdateDraft | None:
    """Return the update policy that results from applying the `--update-*` flags.

    `present` is the service's current policy. Returns None if no such flag was given.
    """
    given = UpdateDraft(
        parallelism=args.update_parallelism,
        delay_s=args.update_delay,
        canary=args.update_canary,
        monitor_s=args.update_monitor,
        patience_s=args.update_patience,
        on_failure=args.update_failure_action,
    ).without_nulls()
    return given.over(present) if given.to_json() else None


def given_health(args: Namespace, present: Health | None) -> HealthDraft | None:
    """Return the health check that results from applying the `--health-*` flags.

    `present` is the service's current health check, if any. Returns None if no flag changes it.
    """
    timing = HealthDraft(
        interval_s=args.health_interval,
        timeout_s=args.health_timeout,
        retries=args.health_retries,
        replace_after_s=args.health_replace,
    ).without_nulls()
    if (kind := _health_kind(args)) is not None:
        return timing.over(kind.over(_timing_of(present) if present is not None else None))
    if not timing.to_json():
        return None
    if present is None:
        raise InvalidRequest(
            "--health-interval, -timeout, -retries and -replace need a health check; add "
            "--health-cmd, --health-url or --health-process"
        )
    return timing.over(present)


def _health_kind(args: Namespace) -> HealthDraft | None:
    if args.health_cmd:
        return HealthDraft(command=command_of(args.health_cmd))
    if args.health_url:
        return HealthDraft(url=args.health_url)
    return HealthDraft(process=True) if args.health_process else None


def _timing_of(health: Health) -> HealthDraft:
    return HealthDraft(
        interval_s=health["interval_s"],
        timeout_s=health["timeout_s"],
        retries=health["retries"],
        replace_after_s=health["replace_after_s"],
    )
