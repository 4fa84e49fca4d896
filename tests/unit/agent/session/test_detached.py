"""Tests which mounted files remain when a service's assignment changes, and with which lease."""

import pytest
from msgspec.structs import replace

from strongroom.agent.session.detached import (
    find_other_secrets,
    list_targets,
    loses_files,
    select_remaining,
)
from strongroom.cluster.protocol import wire
from tests.unit.agent.session.messages import build_file, build_service, build_template

DB, API, CONFIG = build_file("db", 1), build_file("api", 1), build_file("plain", 1, config=True)
SWAPPED, RENAMED = build_file("other", 1, "db"), build_file("db", 1, "renamed")


def add_lease(source, lease_s):
    return replace(source, wipe_on_lease_loss=True, lease_s=lease_s)


@pytest.mark.parametrize(
    ("newer", "remains"),
    [
        (build_service(API), False),
        (build_service(SWAPPED), True),
        (build_service(RENAMED), True),
        (replace(build_service(fault="no space"), uid=0), False),
        (replace(build_service(), uid=-1), False),
        (replace(build_service(fault="damaged"), uid=-1), True),
        (replace(build_service(fault="too large", withheld=(DB,)), uid=-1), True),
        (replace(build_service(fault="too large", withheld=()), uid=-1), False),
    ],
)
def test_detaching_a_secret_removes_only_the_config_files_that_contain_the_secret(newer, remains):
    earlier = build_service(DB, build_template(1), CONFIG)
    assert select_remaining(earlier, newer) == (earlier if remains else build_service(CONFIG))


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("after", [False, True])
def test_service_update_keeps_certificate_files_only_if_the_certificate_stays_enabled(
    before, after
):
    pair = build_service(certificate=before), build_service(certificate=after)
    expected = set(wire.CERTIFICATE_TARGETS) if before and after else set()
    assert list_targets(select_remaining(*pair)) == expected
    assert loses_files(*pair) == (before and not after)


@pytest.mark.parametrize(
    ("newer", "loses"), [(build_file("db", 2), False), (SWAPPED, True), (RENAMED, True)]
)
def test_replacing_or_renaming_a_secret_removes_its_file_but_rotating_it_does_not(newer, loses):
    assert loses_files(build_service(DB, API), build_service(newer, API)) == loses


@pytest.mark.parametrize(
    ("before_s", "newer", "after_s"),
    [
        (30, add_lease(DB, 90), 90),
        (30, add_lease(SWAPPED, 90), 30),
        (90, add_lease(SWAPPED, 30), 30),
        (90, add_lease(RENAMED, 30), 30),
        (90, SWAPPED, 90),
        (61, add_lease(SWAPPED, None), None),
        (59, add_lease(SWAPPED, None), 59),
    ],
)
def test_changed_lease_duration_applies_to_a_file_that_is_already_mounted(before_s, newer, after_s):
    """A lease is how long a node keeps a secret file without reaching a manager. A changed duration
    normally applies as given. If the same update also assigns a different secret to the file, the
    old content gets the shorter of the old and new durations.
    """

    def mounted(lease_s):
        inserts = (add_lease(build_template(1).template[0], lease_s),)
        return build_service(add_lease(DB, lease_s), replace(build_template(1), template=inserts))

    assert select_remaining(mounted(before_s), build_service(newer, add_lease(API, 10))) == mounted(
        after_s
    )


def test_unchanged_template_metadata_is_not_duplicated_in_memory():
    earlier = build_service(build_template(1), DB)
    assert select_remaining(earlier, earlier).files[0].template[0] is earlier.files[0].template[0]


def test_search_for_files_that_contain_a_secret_includes_rendered_templates():
    earlier = build_service(DB, API, build_template(1), CONFIG)
    assert find_other_secrets(earlier, {"api"}) == {"db", "conf"}
    assert find_other_secrets(earlier, {"db"}) == {"api"}
