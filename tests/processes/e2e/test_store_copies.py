"""A restore, a migration and a quorum recovery do not wait for the disk for each audit link."""

import pytest

from tests.harness.clusters.store_copies import OPERATIONS, prepare_copy

LINKS = 1_000
FIXED_SYNCS = 80
"""A bound for the syncs that do not depend on the store's size, such as those of etcd's starts."""


@pytest.mark.parametrize("operation", OPERATIONS)
def test_copy_of_the_store_makes_few_syncs_and_later_writes_are_synced(operation: str) -> None:
    with prepare_copy(operation, LINKS) as copy:
        count_syncs = copy.trace_syncs()
        copy.start_manager()
        before = count_syncs()
        copy.shell.ok(*copy.words, *copy.here)
        assert count_syncs() - before <= FIXED_SYNCS + LINKS // 100
        admin = copy.sign_in()
        before = count_syncs()
        for number in range(5):
            admin.ok("secret", "create", f"later-{number}", "-", stdin=b"value")
        assert count_syncs() - before >= 5
        assert admin.json("audit", "verify")["whole"]
