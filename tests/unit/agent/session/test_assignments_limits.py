"""The edges of what the planner accepts, and what it derives from an assignment."""

import pytest
from msgspec.structs import replace

from strongroom.agent.session import assignments
from tests.unit.agent.session.messages import file, service, template


@pytest.mark.parametrize("field", ["uid", "gid"])
@pytest.mark.parametrize(
    ("owner", "is_refused"), [(-1, True), (0, False), (2**32 - 2, False), (2**32 - 1, True)]
)
def test_owner_of_a_file_is_an_id_that_chown_does_not_ignore(field, owner, is_refused):
    owned = replace(file("db", 1), **{field: owner})
    assert bool(assignments.find_fault(service(owned))) == is_refused


def test_file_may_have_a_certificates_name_only_without_a_certificate():
    assert assignments.find_fault(service(file("tls.key", 1), certificate=True))
    assert not assignments.find_fault(service(file("tls.key", 1)))
    assert not assignments.find_fault(service(file("db", 1), certificate=True))


def test_placeholder_is_refused_with_the_managers_reason():
    assert assignments.find_fault(service(fault="damaged")) == "damaged"


def test_newcomer_does_not_take_the_name_of_a_mounted_service():
    mounted = service()
    newcomer = replace(mounted, service_id="earlier", uid=20_002)
    made = assignments.plan([newcomer, mounted], {"id": mounted}, share_uid=False)
    assert made.actions == ()
    assert list(made.refused) == ["earlier"]


def test_rotation_changes_the_description_of_its_file_and_of_templates():
    before, after = (
        assignments.describe_versions(
            service(file("db", version), file("api", 1), template(version))
        )
        for version in (1, 2)
    )
    assert {target for target in before if before[target] != after[target]} == {"db", "conf"}


def test_templates_share_their_equal_inserts():
    received = service(template(1), replace(template(1), target="other"), file("db", 1))
    shared = assignments.share_inserts(received)
    assert shared == received
    assert shared.files[0].template[0] is shared.files[1].template[0]
