"""A detached or expired secret is erased at once, even if the update fails; other files stay."""

import itertools
import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.agent.mounts import erasing, removal
from strongroom.agent.programs.log_keeper import Redactor, redacted
from strongroom.cluster.protocol.wire import CERTIFICATE_TARGETS
from tests.harness.clusters.running import wait_until
from tests.harness.host.mounts import file_lease, find_value, release_lease, unmount_afterwards
from tests.unit.agent.mounts.rendering_node import (
    KEYS,
    Node,
    build_db_file,
    build_red_service,
    build_template,
)

pytestmark = pytest.mark.needs_root

API = replace(build_db_file(1), target="api", name="api", secret_id="s2")
SWAPPED = replace(build_db_file(1), secret_id="s3")
BROKEN = build_template(target="broken", secret_id="c2")
FAILING = {"c21": b'{{ secret "missing" }}'}


@pytest.fixture
def node(tmp_path):
    """Yield a test node with one service that has three files: the secret `pw`, which was just
    rotated, the secret `api`, and a rendered template that contains the value of `pw`.
    """
    with unmount_afterwards(tmp_path / "run"):
        node = Node(tmp_path / "run")
        values = {"s11": b"hunter1", "s21": b"api key", "c11": b'url={{ secret "db" }}'}
        assert (
            node.apply(
                build_red_service(build_db_file(1), API, build_template(build_db_file(1))), **values
            )
            == ""
        )
        assert (
            node.apply(
                build_red_service(build_db_file(2), API, build_template(build_db_file(2))),
                s12=b"hunter2",
            )
            == ""
        )
        yield node
        node.table.close()


@pytest.fixture
def path(node):
    return node.table.path_of("id-red")


def is_complete(node):
    return node.table.mount_of("id-red").is_complete


def add_lease(file, lease_s=30.0):
    return replace(file, wipe_on_lease_loss=True, lease_s=lease_s)


def expire_leases(node, after_s=30.0):
    def covers(file):
        sources = (file, *(file.template or ()))
        return all(source.lease_s > after_s for source in sources if source.wipe_on_lease_loss)

    return node.table.wipe_lapsed(covers)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.threat("T-210")
def test_detaching_a_secret_erases_its_current_and_old_files_but_no_other_secret(node, path, fails):
    with (path / "pw").open("rb") as secret, (path / "..1/app.json").open("rb") as rendered:
        assert bool(node.apply(build_red_service(API, *[BROKEN][:fails]), **FAILING)) is fails
        assert secret.read() == rendered.read() == b""
    assert find_value(path, b"hunter") == set()
    assert find_value(path, b"api key") == {"api", "..1/api", "..2/api", "..3/api"}
    assert is_complete(node)


def test_mount_is_flagged_incomplete_while_one_of_its_templates_cannot_be_rendered(node, path):
    assert node.apply(build_red_service(API, build_template()))
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"
    assert not is_complete(node)
    assert node.apply(build_red_service(API, build_template(secret_id="c3")), c31=b"plain") == ""
    assert is_complete(node)


def test_removing_a_secret_file_erases_every_earlier_value_stored_under_its_name(node, path):
    assert node.apply(build_red_service(SWAPPED, API, build_template(SWAPPED)), s31=b"other") == ""
    assert find_value(path, b"hunter2") == {"..2/pw", "..2/app.json"}
    assert node.apply(build_red_service(API)) == ""
    assert find_value(path, b"hunter") == set()


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.threat("T-33")
def test_lease_expiry_also_erases_old_copies_of_a_replaced_secret(node, path, fails, restarts):
    assert (
        node.apply(
            build_red_service(
                add_lease(build_db_file(2)), API, build_template(add_lease(build_db_file(2)))
            )
        )
        == ""
    )
    assert (
        bool(node.apply(build_red_service(SWAPPED, API, *[BROKEN][:fails]), s31=b"x", **FAILING))
        is fails
    )
    if restarts:
        node.restart()
    assert not expire_leases(node, 29.0)
    assert find_value(path, b"hunter2")
    assert expire_leases(node)
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"
    assert is_complete(node) is not fails
    assert not expire_leases(node)


def test_new_lease_duration_applies_even_if_updating_the_services_files_fails(node, path):
    for lease_s in (30.0, 90.0):
        assert node.apply(
            build_red_service(add_lease(build_db_file(2), lease_s), API, BROKEN), **FAILING
        )
    node.restart()
    assert not expire_leases(node, 89.0)
    assert expire_leases(node, 90.0)
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"


def test_detached_secret_is_erased_even_if_the_service_update_is_too_large_to_deliver(node, path):
    placeholder = build_red_service(uid=-1, fault="too large")
    assert node.apply(placeholder)
    assert node.read("pw") == b"hunter2"
    assert node.apply(replace(placeholder, withheld=(API,)))
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"


def test_secret_file_can_be_removed_from_a_mount_with_no_free_inodes(node, path):
    mount = node.table.mount_of("id-red")
    for now_s in (0.0, 60.0):  # after this, no old file or reminder has an inode to free
        mount.sweep(now_s)
    with suppress(OSError):
        for number in itertools.count():
            (mount.files / f"..filler{number}").touch()
    assert node.apply(build_red_service(API, build_template()))
    for filler in mount.files.glob("..filler*"):
        filler.unlink()
    node.restart()
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"
    assert node.table.mounted["id-red"].files == (API,)
    assert not is_complete(node)


@pytest.mark.parametrize(
    "remaining", [(build_red_service(API),), ()], ids=["detached", "service removed"]
)
@pytest.mark.threat("T-211")
def test_locked_secret_file_is_deleted_at_once_and_emptied_when_the_lock_is_released(
    node, path, remaining
):
    with file_lease(path / "pw") as secret, file_lease(path / "api") as unrelated:
        node.table.apply(remaining, {}, KEYS)
        node.table.sweep(0.0)
        assert not list(path.parent.rglob("pw"))
        assert os.fstat(secret.fileno()).st_nlink == 0
        release_lease(secret)
        release_lease(unrelated)
        node.table.sweep(1.0)
        assert secret.read() == b""
        assert unrelated.read() == (b"api key" if remaining else b"")


@pytest.mark.control("T-210", without="agent/mounts/removal.py::erase_detached")
def test_detaching_a_secret_leaves_no_copy_of_its_value_in_the_mount(node, path, monkeypatch):
    assert node.apply(build_red_service(API)) == ""
    assert find_value(path, b"hunter") == set()
    monkeypatch.setattr(removal, "erase_detached", lambda *_: {})
    assert node.apply(build_red_service()) == ""
    assert "..1/api" in find_value(path, b"api key")


@pytest.mark.control("T-211", without="agent/mounts/erasing.py::open_at_once")
def test_fcntl_lease_on_a_secret_file_does_not_block_the_agent(node, path, monkeypatch):
    def is_waiting():
        return re.search(rf"BREAKER +\w+ +{os.getpid()} ", Path("/proc/locks").read_text())

    def waits_to_detach(target, remaining):
        with ThreadPoolExecutor() as agent, file_lease(path / target):
            applying = agent.submit(node.apply, remaining)
            wait_until(lambda: applying.done() or is_waiting(), "the agent ends or waits")
            has_waited = not applying.done()
        assert applying.result() == ""
        return has_waited

    assert not waits_to_detach("pw", build_red_service(API))
    monkeypatch.setattr(erasing, "open_at_once", os.open)
    assert waits_to_detach("api", build_red_service())


@pytest.mark.parametrize("fails", [False, True])
def test_logs_still_redact_a_detached_secret(node, path, fails):
    redactor = Redactor(path)
    redactor.patterns()
    node.apply(build_red_service(API, *[BROKEN][:fails]), **FAILING)
    assert redacted(b"hunter1 or hunter2", redactor.patterns()) == b"[redacted] or [redacted]"


def test_detaching_a_secret_removes_all_rendered_files_if_the_mount_has_no_manifest():
    service = build_red_service(API, build_template(API), BROKEN)
    assert removal.find_detached(None, {"api", "app.json"}, service) == set()
    assert removal.find_detached(None, {"api", "app.json", "pw"}, service) == {"app.json", "pw"}


def test_service_certificate_counts_as_mounted_only_if_enabled_and_all_its_files_exist():
    whole = set(CERTIFICATE_TARGETS)
    assert removal.select_present(build_red_service(certificate=True), whole).certificate
    assert not removal.select_present(
        build_red_service(certificate=True), whole - {"tls.key"}
    ).certificate
    assert not removal.select_present(build_red_service(), whole).certificate


def test_detaching_secret_removes_only_templates_that_use_it(node, path):
    other = build_template(API, target="other", secret_id="c3")
    assert (
        node.apply(
            build_red_service(build_db_file(2), API, build_template(build_db_file(2)), other),
            c31=b'{{ secret "api" }}',
        )
        == ""
    )
    assert node.apply(build_red_service(API, other, BROKEN), **FAILING)
    assert {"other", "..3/other"} <= find_value(path, b"api key")
    manifest = removal.load_contents(node.table.mount_of("id-red"))
    assert [text.target for text in manifest.templates] == ["other"]


def test_kernel_lease_on_manifest_does_not_block_secret_removal(node, path):
    with file_lease(path / "..data/..manifest"):
        assert node.apply(build_red_service(API, BROKEN), **FAILING)
    assert find_value(path, b"hunter") == set()
    assert node.read("api") == b"api key"
