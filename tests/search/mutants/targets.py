"""Lists the security-critical files to mutate, their tests, and the known harmless mutants."""

import hashlib
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tests.search.mutants.mutations import Mutant, list_mutants

ROOT: Final = Path(__file__).parents[3]
HARMLESS: Final = Path(__file__).with_name("harmless.toml")

_SEAL: Final = "unit/seal/test_*.py vectors/test_seal_vectors.py"
_SESSION: Final = (
    "unit/agent/session/test_session*.py unit/agent/session/test_lapsed.py "
    "unit/agent/session/test_retained.py"
)
TESTS: Final = {
    "cluster/seal/aead.py": ("unit/seal/test_aead*.py", _SEAL),
    "cluster/seal/envelope.py": ("unit/seal/test_envelope*.py", _SEAL),
    "cluster/seal/offline_key.py": ("unit/seal/test_unlock*.py", _SEAL),
    "cluster/seal/keyring.py": ("unit/seal/test_keyring*.py", _SEAL),
    "cluster/seal/unlock.py": ("unit/seal/test_unlock*.py", _SEAL),
    "cluster/control/policy.py": ("unit/control/test_policy*.py", "property/test_policy.py"),
    "cluster/control/callers.py": ("unit/control/test_callers*.py",),
    "cluster/control/rules/identity/token_creators.py": (
        "unit/control/operations/test_tokens*.py",
    ),
    "cluster/control/operations/tokens.py": (
        "unit/control/operations/test_tokens*.py",
        "unit/control/operations/test_enrolment.py unit/control/operations/test_node_trust.py",
        "unit/control/operations/test_leftovers.py",
    ),
    "cluster/control/operations/enrolment.py": (
        "unit/control/operations/test_enrolment*.py",
        "unit/control/operations/test_tokens*.py unit/control/operations/test_node_trust.py",
    ),
    "cluster/control/operations/service_certificates.py": (
        "unit/control/operations/test_service_certificates.py",
        "unit/control/duties/test_authorities_workload.py",
    ),
    "cluster/control/operations/services.py": ("unit/control/operations/test_services_reach.py",),
    "cluster/api/listener.py": ("unit/api/test_listener_sockets.py",),
    "cluster/control/rules/delivery/delivery.py": (
        "unit/control/rules/delivery/test_delivery*.py",
    ),
    "cluster/dispatcher/assignments.py": (
        "unit/dispatcher/test_assignments.py",
        "unit/dispatcher/test_assignments_*.py property/test_assignments.py",
    ),
    "cluster/store/sealed_store.py": (
        "unit/store/test_sealed_store.py unit/store/test_sealed_store_own_writes.py",
        "unit/store/test_majority.py",
    ),
    "cluster/pki/tls.py": ("unit/pki/test_tls*.py",),
    "cluster/pki/join_token.py": ("unit/pki/test_join_token*.py", "property/test_join_token.py"),
    "cluster/pki/node_envelope.py": ("unit/pki/test_node_envelope*.py",),
    "agent/host/acl.py": ("unit/agent/host/test_acl*.py",),
    "agent/mounts/generations.py": (
        "unit/agent/mounts/test_generations.py",
        "unit/agent/mounts/test_removal.py unit/agent/mounts/test_mounts_access.py",
        "unit/agent/mounts/test_generations_*.py unit/agent/mounts/test_mounts*.py",
    ),
    "agent/mounts/access.py": ("unit/agent/mounts/test_mounts_access.py",),
    "agent/mounts/erasing.py": (
        "unit/agent/mounts/test_erasing.py unit/agent/mounts/test_generations.py",
        "unit/agent/mounts/test_generations_erasing.py unit/agent/mounts/test_mounts*.py",
    ),
    "agent/mounts/removal.py": ("unit/agent/mounts/test_removal.py",),
    "agent/session/detached.py": ("unit/agent/session/test_detached.py",),
    "agent/session/assignments.py": (
        "unit/agent/session/test_assignments*.py",
        "property/test_agent_assignments.py",
    ),
    "agent/session/holdings.py": ("unit/agent/session/test_holdings*.py", _SESSION),
    "agent/programs/confinement/seccomp.py": ("unit/agent/programs/confinement/test_seccomp.py",),
    "agent/programs/standard_streams.py": ("unit/agent/programs/test_standard_streams*.py",),
    "agent/workload/connection.py": (
        "unit/agent/workload/test_connection_steps.py",
        "unit/agent/workload/test_connection*.py unit/agent/workload/test_server*.py",
    ),
    "agent/workload/peers.py": (
        "unit/agent/workload/test_peers*.py",
        "unit/agent/workload/test_server_attestation.py",
    ),
}
"""Maps each source file to the groups of tests that should detect its mutants.

Each group is one string of glob patterns, relative to `tests/`. The groups run in order until a
test fails, so the most specific group comes first.
"""
FUNCTIONS: Final = {
    "cluster/control/operations/services.py": {"_usable", "check_reach"},
    "cluster/api/listener.py": {"bind_admin"},
}
"""For each file that is only partly security-critical, the functions to mutate."""


def list_test_groups(file: str) -> list[list[str]]:
    """Expand each group of patterns in `TESTS[file]` to a list of test files.

    A test file that matches several groups is listed only in the first group.
    """
    groups: list[list[str]] = []
    for patterns in TESTS[file]:
        paths = [
            path for pattern in patterns.split() for path in sorted((ROOT / "tests").glob(pattern))
        ]
        names = [path.relative_to(ROOT).as_posix() for path in paths]
        groups.append([name for name in names if not any(name in group for group in groups)])
    return groups


def list_all_mutants() -> list[Mutant]:
    """Return the mutants of all files."""
    return [
        mutant
        for file in TESTS
        for mutant in list_mutants(file, (ROOT / file).read_text())
        if file not in FUNCTIONS or mutant.scope in FUNCTIONS[file]
    ]


def draw(mutants: list[Mutant], seed: int, count: int) -> list[Mutant]:
    """Return a seeded sample of `count` mutants, in their original order.

    Mutants are ranked by a hash of the seed and their name, so a seed selects nearly the same
    sample after the code was edited.
    """
    lots = sorted(
        mutants, key=lambda mutant: hashlib.sha256(f"{seed} {mutant.name}".encode()).digest()
    )
    drawn = set(lots[:count])
    return [mutant for mutant in mutants if mutant in drawn]


def load_harmless() -> dict[str, str]:
    """Read `harmless.toml`, and map each mutant's name to the reason why it is harmless."""
    return {
        f"{scope}: {change}": reason
        for scope, reasons in tomllib.loads(HARMLESS.read_text()).items()
        for change, reason in reasons.items()
    }


def list_unexcused(survivors: Iterable[Mutant]) -> list[Mutant]:
    """Return the mutants in `survivors` that `harmless.toml` does not list."""
    harmless = load_harmless()
    return [mutant for mutant in survivors if mutant.name not in harmless]
