"""A manager can tell an agent to keep some mounted secret files unchanged while a service's other
files are updated or removed.
"""

from strongroom.agent.session.retained import with_retained_files
from strongroom.cluster.protocol.wire import RETAINED, ServiceAssignment
from tests.unit.agent.session.messages import file, service, template

MOUNTED = service(template(2), file("db", 2), file("db", 1, "db.previous"), file("other", 1))


def test_secret_that_the_agent_is_told_to_keep_stays_unchanged_while_other_files_update() -> None:
    merged = with_retained_files(service(template(1), file("other", 9), retained=("db",)), MOUNTED)
    assert merged == service(*MOUNTED.files[:3], file("other", 9))


def test_unassigned_service_keeps_only_the_files_that_the_manager_says_to_keep() -> None:
    stub = ServiceAssignment("id", "web", 0, 0, RETAINED, (), retained=("other",))
    assert with_retained_files(stub, MOUNTED) == service(file("other", 1))
    assert with_retained_files(stub, None) is None
