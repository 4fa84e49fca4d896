"""The result type for security checks, such as "secrets cannot be swapped to disk".

Machines differ in what they can guarantee, so a result is graded as secure, weak or insecure, and
comes with advice. The mount checks, the process hardening checks and the `doctor` command all use
this type. The checks themselves are in other modules.

This module uses only the standard library, because the agent's command line must work without
third-party packages.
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
    """The result of a security check. `detail` describes the finding and any recommended fix."""

    name: str
    strength: Strength
    detail: str


def weakest(checks: Iterable[Check]) -> Strength:
    """Return the lowest strength among `checks`."""
    return max((check.strength for check in checks), key=_ORDER.index, default=Strength.SECURE)


def check_if(
    name: str, *, good: bool, yes: str, no: str, otherwise: Strength = Strength.WEAK
) -> Check:
    """Build the result of a security check from a boolean.

    If `good` is true, the grade is SECURE and the message is `yes`. If it is false, the grade is
    `otherwise` and the message is `no`.
    """
    return Check(name, Strength.SECURE, yes) if good else Check(name, otherwise, no)
