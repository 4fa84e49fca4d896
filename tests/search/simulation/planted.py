"""Deliberate bugs that `make simulate-planted` plants in the product and must then detect.

They affect delivery rules, rotations, permissions, and the detection of unreachable nodes.
"""

import sys
from typing import Final

from tests.search.stories.planted import Bug, Search

_RESTRICTIONS: Final = "cluster/control/rules/delivery/restrictions.py"
_PRESENCE: Final = "cluster/dispatcher/presence.py"


def _build_bug(file: str, old: str, new: str) -> Bug:
    return Bug("any", ((file, old, new),))


BUGS: Final = {
    # Delivery rules.
    "confinement-skips-pins": _build_bug(
        _RESTRICTIONS,
        "[reference.secret_id for reference in spec.references]",
        "[reference.secret_id for reference in spec.references if not reference.version]",
    ),
    "reservation-needs-a-confined-secret": _build_bug(
        "cluster/control/rules/delivery/delivery.py",
        "if needs.labels is None or restrictions",
        "if not needs.confined or needs.labels is None or restrictions",
    ),
    "rollback-delivers-newest": _build_bug(
        "cluster/dispatcher/assignments.py",
        "    yield _build_file(reference, secret, reference.target, version)\n",
        "    newest = version if wanted else secret.versions[-1].number\n"
        "    yield _build_file(reference, secret, reference.target, newest)\n",
    ),
    "own-lease-ignored": _build_bug(
        "agent/session/lease.py",
        "self._granted.lease_s if source.lease_s is None else source.lease_s",
        "self._granted.lease_s",
    ),
    # Rotations.
    "restart-not-awaited": Bug(
        "login-failed",
        (
            (
                "cluster/control/rules/secrets/version_uptake.py",
                "return Uptake.RESTARTING",
                "return Uptake.COMPLETE",
            ),
            (
                "cluster/control/rules/rotations/holders.py",
                "return any(list_holders(view, secret, number))",
                "return False",
            ),
        ),
    ),
    # Rights.
    "last-member-stays": _build_bug(
        "cluster/control/operations/teams.py",
        "members=_merged(team.members, change.members),",
        "members=_merged(team.members, change.members) or team.members,",
    ),
    "use-grants-control": _build_bug(
        "cluster/control/policy.py",
        "Allowed(_BY_LABEL, Level.CONTROL)",
        "Allowed(_BY_LABEL, Level.USE)",
    ),
    "minority-serves-reads": _build_bug(
        "cluster/api/edge.py",
        "is Kind.OPERATOR:\n            await self._barrier_for(request)\n",
        "is Kind.OPERATOR:\n",
    ),
    # Presence.
    "absence-counted-anew": _build_bug(
        _PRESENCE, "self._gone_since.setdefault(node_id, now)", "self._gone_since[node_id] = now"
    ),
    "orphans-stay-ready": _build_bug(
        "cluster/manager/duties.py",
        "if now - since >= ORPHAN_AFTER_S:",
        "if since - now >= ORPHAN_AFTER_S:",
    ),
    "agents-stay-with-minority": _build_bug(
        "cluster/dispatcher/sessions.py",
        "wire.MajorityState(is_lost=True)",
        "wire.MajorityState(is_lost=False)",
    ),
}

if __name__ == "__main__":
    sys.exit(Search("tests.search.simulation", BUGS, ("--stories", "20")).run(sys.argv[1:]))
