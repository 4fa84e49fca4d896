"""Tests boundary cases in the validation of assignments, and the data derived from them."""

import pytest
from msgspec.structs import replace

from strongroom.agent.session import assignments
from tests.unit.agent.session.messages import build_file, build_service, build_template


@pytest.mark.parametrize("field", ["uid", "gid"])
@pytest.mark.parametrize(
    ("owner", "is_refused"), [(-1, True), (0, False), (2**32 - 2, False), (2**32 - 1, True)]
)
def test_file_uid_or_gid_outside_valid_range_is_refused(field, owner, is_refused):
    owned = replace(build_file("db", 1), **{field: owner})
    assert bool(assignments.find_fault(build_service(owned))) == is_refused


def test_file_may_be_named_tls_key_only_if_its_service_has_no_certificate():
    assert assignments.find_fault(build_service(build_file("tls.key", 1), certificate=True))
    assert not assignments.find_fault(build_service(build_file("tls.key", 1)))
    assert not assignments.find_fault(build_service(build_file("db", 1), certificate=True))


def test_agent_refuses_a_service_that_the_manager_marked_as_faulty():
    assert assignments.find_fault(build_service(fault="damaged")) == "damaged"


def test_new_service_is_refused_if_its_name_is_already_in_use_on_the_node():
    mounted = build_service()
    newcomer = replace(mounted, service_id="earlier", uid=20_002)
    made = assignments.plan([newcomer, mounted], {"id": mounted}, share_uid=False)
    assert made.actions == ()
    assert list(made.refused) == ["earlier"]


def test_rotation_marks_only_the_files_that_contain_the_secret_as_changed():
    before, after = (
        assignments.describe_versions(
            build_service(build_file("db", version), build_file("api", 1), build_template(version))
        )
        for version in (1, 2)
    )
    assert {target for target in before if before[target] != after[target]} == {"db", "conf"}


def test_identical_secret_references_in_templates_share_one_object_in_memory():
    received = build_service(
        build_template(1), replace(build_template(1), target="other"), build_file("db", 1)
    )
    shared = assignments.share_inserts(received)
    assert shared == received
    assert shared.files[0].template[0] is shared.files[1].template[0]
