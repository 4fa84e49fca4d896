"""Limits the function calls with which an agent applies a rotation; see `test_counts`."""

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.session import effects
from tests.harness.fakes.scripted_peer import ScriptedPeer, build_service_assignment
from tests.harness.fakes.session_driver import KEYS, SessionDriver
from tests.slow.bench.counting import OURS, count_calls

OTHER_SERVICES = 10


class MountingDriver(SessionDriver):
    """Carries out the session's `Apply` on real directories, in the steps of `agent.main`."""

    def __init__(self, manager: ScriptedPeer, table: MountTable) -> None:
        super().__init__(manager)
        self.table = table

    def _apply(self, work: effects.Apply) -> None:
        outcome = self.table.apply(work.services, work.values, KEYS, self.session.list_left_out())
        assert not any(result.error for result in outcome.results)
        self.run(self.session.on_applied(work.revision, outcome.results, outcome.dropped, 0.0))
        self.session.list_lapsed()
        self.table.sweep(self.now_s)


def count_rotation_beside(tmp_path: Path, files: int) -> int:
    """Count the calls for one rotation, while each of the node's other services has `files`."""
    others = [
        build_service_assignment(f"other-{n}", *((f"s{n}-{file}", 1) for file in range(files)))
        for n in range(OTHER_SERVICES)
    ]
    manager = ScriptedPeer(build_service_assignment("web", ("db", 1)), *others)
    with TemporaryDirectory(dir="/dev/shm") as root:
        config = AgentConfig(tmp_path, tmp_path, MountKind.GIVEN, Path(root), unisolated=True)
        with closing(MountTable(config)) as table:
            driver = MountingDriver(manager, table)
            driver.start()
            driver.run_without_faults(2)
            manager.assign(build_service_assignment("web", ("db", 2)), *others)
            driver.publish()
            with count_calls(str(Path(OURS).parent)) as counts:
                while driver.wires[1]:
                    driver.deliver(1)
            assert table.mounted["id-web"].files[0].version == 2
    return counts.work


def test_rotation_cost_does_not_grow_with_the_other_files_of_the_node(tmp_path: Path) -> None:
    count_rotation_beside(tmp_path, 1)  # fills the caches of the process
    assert count_rotation_beside(tmp_path, 40) <= 1.05 * count_rotation_beside(tmp_path, 4)
