"""The agent combines an assignment with the mounted files that it retains."""

from strongroom.agent.session.retained import with_retained_files
from strongroom.cluster.protocol.wire import RETAINED, ServiceAssignment
from tests.unit.agent.session.messages import file, service, template

MOUNTED = service(template(2), file("db", 2), file("db", 1, "db.previous"), file("other", 1))


def test_retained_secret_keeps_mounted_version_while_other_files_update() -> None:
    merged = with_retained_files(service(template(1), file("other", 9), retained=("db",)), MOUNTED)
    assert merged == service(*MOUNTED.files[:3], file("other", 9))


def test_unassigned_service_stays_with_its_retained_files_only() -> None:
    stub = ServiceAssignment("id", "web", 0, 0, RETAINED, (), retained=("other",))
    assert with_retained_files(stub, MOUNTED) == service(file("other", 1))
    assert with_retained_files(stub, None) is None
