"""A manager can tell an agent to keep some mounted secret files unchanged while a service's other
files are updated or removed.
"""

from strongroom.agent.session.retained import with_retained_files
from strongroom.cluster.protocol.wire import RETAINED, ServiceAssignment
from tests.unit.agent.session.messages import build_file, build_service, build_template

MOUNTED = build_service(
    build_template(2),
    build_file("db", 2),
    build_file("db", 1, "db.previous"),
    build_file("other", 1),
)


def test_manager_can_tell_the_agent_to_leave_one_secret_unchanged_during_an_update() -> None:
    merged = with_retained_files(
        build_service(build_template(1), build_file("other", 9), retained=("db",)), MOUNTED
    )
    assert merged == build_service(*MOUNTED.files[:3], build_file("other", 9))


def test_manager_decides_which_files_remain_when_a_service_leaves_a_node() -> None:
    stub = ServiceAssignment("id", "web", 0, 0, RETAINED, (), retained=("other",))
    assert with_retained_files(stub, MOUNTED) == build_service(build_file("other", 1))
    assert with_retained_files(stub, None) is None
