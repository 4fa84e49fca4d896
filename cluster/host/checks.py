"""The result of checking one protection, such as "secrets cannot be swapped to disk".

Machines differ in what they can guarantee, so a result is not just yes or no: it has a strength,
and a sentence that says what to do. The checks of mounts, of a process's hardening and of `doctor`
all report in this form; the checks themselves are elsewhere.

Uses the standard library only, because the agent's command line runs without its dependencies.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum


class Strength(StrEnum):
    """How strong a protection is."""

    SECURE = "secure"
    WEAK = "weak"
    INSECURE = "insecure"


_ORDER = (Strength.SECURE, Strength.WEAK, Strength.INSECURE)


@dataclass(frozen=True, slots=True)
class Check:
    """One result: `detail` says what was found and, if it is not secure, what to do."""

    name: str
    strength: Strength
    detail: str


def weakest(checks: Iterable[Check]) -> Strength:
    """Return the lowest strength among `checks`."""
    return max((check.strength for check in checks), key=_ORDER.index, default=Strength.SECURE)


def check_if(
    name: str, *, good: bool, yes: str, no: str, otherwise: Strength = Strength.WEAK
) -> Check:
    """Return a secure result with detail `yes` if `good`, else a weaker one with detail `no`."""
    return Check(name, Strength.SECURE, yes) if good else Check(name, otherwise, no)
