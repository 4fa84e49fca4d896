"""A manager can tell an agent to keep some mounted secret files unchanged while a service's other
files are updated or removed.
"""

from strongroom.agent.session.retained import with_retained_files
from strongroom.cluster.protocol.wire import RETAINED, ServiceAssignment
from tests.unit.agent.session.messages import file, service, template

MOUNTED = service(template(2), file("db", 2), file("db", 1, "db.previous"), file("other", 1))


def test_manager_can_tell_the_agent_to_leave_one_secret_unchanged_during_an_update() -> None:
    merged = with_retained_files(service(template(1), file("other", 9), retained=("db",)), MOUNTED)
    assert merged == service(*MOUNTED.files[:3], file("other", 9))


def test_manager_decides_which_files_remain_when_a_service_leaves_a_node() -> None:
    stub = ServiceAssignment("id", "web", 0, 0, RETAINED, (), retained=("other",))
    assert with_retained_files(stub, MOUNTED) == service(file("other", 1))
    assert with_retained_files(stub, None) is None
