"""The agent keeps reporting secret versions whose lease has expired, for as long as a manager tells
it to keep those versions.
"""

from pathlib import Path

import msgspec
import pytest

from strongroom.agent.session.holdings import AssignmentState
from strongroom.agent.session.lapsed import LapsedList
from strongroom.agent.session.lease import Grant, Lease
from strongroom.cluster.protocol.wire import (
    FileSpec,
    RevisionPair,
    ServiceAssignment,
    ServiceResult,
)
from tests.unit.agent.session.messages import build_file, build_service, build_template

LEASED = msgspec.structs.replace(build_file("db", 2), wipe_on_lease_loss=True)
REVISION = RevisionPair(2, "restored", 1)


def covers(spec: FileSpec) -> bool:
    return Lease(Grant(0.0, 60.0)).covers(spec, 0.0)


def apply_without_files(state: AssignmentState, assigned: ServiceAssignment) -> None:
    desired = state.with_retained({"id": assigned})
    assert not state.lacks(desired.values(), covers)
    state.accept(REVISION, desired)
    assert state.work(REVISION, covers).services[0].files == ()
    state.record_results([ServiceResult("id", (), spec_number=1)], complete=False)


@pytest.mark.parametrize("restarts", [False, True])
def test_agent_remembers_an_expired_secret_without_requesting_its_value_again(
    tmp_path: Path, restarts: bool
) -> None:
    state = AssignmentState(None, [build_service(LEASED)])
    state.lapse(lambda _file: False)
    for _ in range(2):
        if restarts:
            LapsedList(tmp_path / "list").save(state.lapsed())
            state = AssignmentState(None, [build_service()])
            state.adopt_lapsed(LapsedList(tmp_path / "list").load())
        assert ("db", 2, True) in [
            (held.name, held.version, held.is_lapsed) for held in state.inventory()
        ]
        apply_without_files(state, build_service(build_template(1), retained=("db",)))
        assert state.uncovered(covers) == {("id", "db"), ("id", "conf")}
        assert state.held() == ()
        assert state.shortest_lease_s() > 0
    apply_without_files(state, build_service())
    assert state.inventory() == []
    assert state.lapsed() == {}


def test_saving_the_list_of_files_with_expired_leases_is_retried_after_a_failure(tmp_path: Path):
    saved, files = LapsedList(tmp_path / "missing" / "list"), {"id": (LEASED,)}
    saved.save(files)
    (tmp_path / "missing").mkdir()
    saved.save(files)
    assert saved.load() == files
    (tmp_path / "missing" / "list").write_bytes(b"[")
    assert saved.load() == {}
