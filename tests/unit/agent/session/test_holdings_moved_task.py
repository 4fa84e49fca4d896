"""Tests which files a node keeps after a service's task has moved to another node."""

import pytest
from msgspec.structs import replace

from strongroom.agent.session.holdings import AssignmentState
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.protocol import wire

DB = wire.FileSpec("db", "id-db", "db", 1, None, None, 0o440, wipe_on_lease_loss=False)
INSERT = wire.Inserted("db", "id-db", 1, wipe_on_lease_loss=False, lease_s=None)
CONF = replace(DB, target="conf", secret_id="id-conf", template=(INSERT,))
MOUNTED = wire.ServiceAssignment("id", "web", 20_001, 20_001, 1, (CONF, DB), account="www")
BOTH = tuple(wire.FormerTaskVersion(file.secret_id, 1, False, None) for file in MOUNTED.files)
KEPT = replace(MOUNTED, spec_number=wire.FORMER_TASK, files=(), fault="moved", kept=BOTH)


@pytest.mark.parametrize(
    ("changed", "files"),
    [
        (KEPT, [(CONF, DB)]),
        (placeholder(KEPT, "its signing policy is damaged"), [(CONF, DB)]),
        (replace(KEPT, kept=BOTH[:1]), [()]),
        (replace(KEPT, kept=BOTH[:1], retained=("id-db",)), [(CONF, DB)]),
        (replace(KEPT, signing=wire.SigningPolicy(())), []),
        (replace(KEPT, account=""), []),
    ],
    ids=["same", "damage", "inserted secret gone", "restore", "new policy", "account removed"],
)
def test_node_keeps_only_permitted_secret_files_after_a_service_moves_to_another_node(
    changed, files
):
    state = AssignmentState(None, [MOUNTED])
    for number, delta in enumerate(({"id": KEPT}, {"id": changed}, {})):
        revision = wire.RevisionPair(1, "first", number)
        state.accept(revision, {**state.desired, **state.with_retained(delta)})
    assert [service.files for service in state.desired.values()] == files
