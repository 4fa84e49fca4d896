"""An import applies the file's edits or fails, and undoes no rotation. The node's files judge."""

import codecs
import json
import shlex

import pytest

from strongroom.cluster.features.backup_export.export_format import ExportedSecret, encode_batches
from strongroom.cluster.protocol.api.imports import MAX_MISSES
from tests.harness.simulation.processes import InProcessCommandLine
from tests.harness.simulation.user import ShellUser, admin, cluster

__all__ = ["admin", "cluster"]  # fixtures

SHOP = "secret import .env --service shop"
FOLDER = "secret import values --rotate"
URL = "URL=redis://app:${PASSWORD}@db\n"


def write(user, name, content):
    path = user.home / name
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content if isinstance(content, bytes) else content.encode())


def read(cluster, *targets, service="shop"):
    return [cluster.agents[0].read(service, target) for target in targets]


def list_versions(user):
    return {secret["name"]: len(secret["versions"]) for secret in user.shell.json("secret", "ls")}


def assert_refused(user, line):
    """Assert that the dry run and two real runs of `line` fail alike, and store no value."""
    before, messages = list_versions(user), set()
    for flags in (" --dry-run", "", ""):
        user.run_failing(1, line + flags)
        messages.add(user.message)
    assert len(messages) == 1
    assert list_versions(user) == before


@pytest.fixture
def shop(admin):
    """The admin, after importing a password and then replacing it by hand."""
    write(admin, ".env", "PASSWORD=c4n4ry-old\nLEVEL=info\n")
    admin.run_ok(SHOP)
    admin.run_ok("secret rotate shop-password", b"by hand")
    return admin


@pytest.mark.parametrize("flags", ["", "--rotate", "PASSWORD LEVEL"])
def test_stale_entry_is_named_and_skipped(cluster, shop, flags):
    for _ in range(2):
        shop.run_ok(f"{SHOP} {flags}")
        assert "PASSWORD is skipped" in shop.message
        assert read(cluster, "PASSWORD") == [b"by hand"]


@pytest.mark.parametrize("keys", ["", "PASSWORD LEVEL NEW"])
def test_edit_without_rotate_fails_and_its_advice_undoes_no_rotation(cluster, shop, keys):
    write(shop, ".env", "PASSWORD=c4n4ry-old\nLEVEL=debug\nNEW=1\n")
    assert_refused(shop, f"{SHOP} {keys}")
    shop.follow_advice("secret import")
    assert read(cluster, "PASSWORD", "LEVEL", "NEW") == [b"by hand", b"debug", b"1"]


def test_named_key_undoes_a_rotation_and_the_file_is_current_again(cluster, shop):
    shop.run_ok(f"{SHOP} PASSWORD --rotate")
    assert read(cluster, "PASSWORD") == [b"c4n4ry-old"]
    shop.run_ok(SHOP)
    assert "skipped" not in shop.message


def test_export_undoes_a_rotation(cluster, shop):
    write(
        shop,
        "export",
        b"".join(encode_batches([ExportedSecret("shop-password", {}, b"c4n4ry-old")])),
    )
    shop.run_ok("secret import export --rotate")
    assert read(cluster, "PASSWORD") == [b"c4n4ry-old"]


def test_edit_replaces_a_rotation_by_hand(cluster, shop):
    write(shop, ".env", "PASSWORD=edited\nLEVEL=info\n")
    shop.run_ok(f"{SHOP} --rotate")
    assert read(cluster, "PASSWORD") == [b"edited"]


def test_stale_password_does_not_return_inside_another_entry(shop):
    write(shop, ".env", f"PASSWORD=c4n4ry-old\n{URL}")
    assert_refused(shop, "secret import .env --prefix shop- --rotate")
    write(shop, ".env", "PASSWORD=c4n4ry-old\nLEVEL=redis://app:c4n4ry-old@db\n")
    assert_refused(shop, f"{SHOP} --rotate")


def test_new_template_gets_the_current_password_from_a_stale_file(cluster, shop):
    write(shop, ".env", f"PASSWORD=c4n4ry-old\n{URL}")
    shop.run_ok(SHOP)
    assert read(cluster, "URL") == [b"redis://app:by%20hand@db"]


def test_template_is_replaced_by_a_literal_password_only_if_its_key_is_named(cluster, shop):
    write(shop, ".env", f"PASSWORD=c4n4ry-old\n{URL}")
    shop.run_ok(SHOP)
    write(shop, ".env", "URL=redis://app:other@db\n")
    assert_refused(shop, f"{SHOP} --rotate")
    shop.follow_advice("secret import")
    assert read(cluster, "URL") == [b"redis://app:other@db"]


def test_edit_back_to_a_leaked_value_stores_nothing_and_the_advice_stores_the_rest(cluster, shop):
    write(shop, ".env", "PASSWORD=newer\n")
    shop.run_ok(f"{SHOP} --rotate")
    shop.run_ok("secret rotate shop-password --overlap 0s", b"urgent")
    write(shop, ".env", "LEVEL=debug\nPASSWORD=c4n4ry-old\n")
    assert_refused(shop, f"{SHOP} --rotate")
    shop.follow_advice("secret import")
    assert read(cluster, "PASSWORD", "LEVEL") == [b"urgent", b"debug"]


def test_secret_that_was_never_imported_keeps_its_rotation_unless_it_is_named(cluster, admin):
    admin.run_ok("secret rotate db", b"by hand")
    write(admin, "values/db", "one")
    assert_refused(admin, FOLDER)
    admin.follow_advice("secret import")
    assert read(cluster, "db", service="web") == [b"one"]


def test_leaked_value_of_a_secret_that_was_never_imported_does_not_stop_a_script(cluster, admin):
    admin.run_ok("secret rotate db --overlap 0s", b"by hand")
    write(admin, "values/db", "one")
    for _ in range(2):
        admin.run_ok(FOLDER)
        assert read(cluster, "db", service="web") == [b"by hand"]


def test_error_at_the_limit_of_wrong_values_names_a_command_that_goes_on(cluster, admin):
    for number in range(MAX_MISSES + 1):
        admin.shell.run("secret", "import", "-", "--dry-run", stdin=b"DB=guess%d" % number)
    write(admin, "values/db", "right\n")
    admin.run_failing(1, FOLDER)
    admin.follow_advice("secret import")
    admin.run_ok(FOLDER)
    assert read(cluster, "db", service="web") == [b"right"]


def test_import_fails_if_a_service_still_pins_the_exposed_value_that_it_replaces(cluster, admin):
    admin.run_ok("service create pinned --secret source=db,version=1")
    admin.shell.run("node", "evict", "n1")
    write(admin, "values/db", "two")
    admin.run_failing(6, FOLDER)
    assert "service pinned" in admin.message


def test_dry_run_predicts_forbidden_labels_and_names_of_other_teams(cluster, admin):
    token = admin.shell.json(*shlex.split("operator add bob --role deployer -l team=blue"))["token"]
    bob = ShellUser(InProcessCommandLine(cluster.base / "bob"))
    bob.run_ok(f"operator enrol --manager {cluster.managers[0].join}", token.encode())
    for flags in ("--dry-run", ""):
        bob.run_failing(3, f"secret import - -l team=red {flags}", b"NEW=1")
        bob.run_failing(1, f"secret import - -l team=blue {flags}", b"DB=1")


# The files of a directory.


def test_one_line_files_lose_their_marks_and_other_files_keep_every_byte(cluster, admin):
    lines = {"lf": b"pw\n", "crlf": b"pw\r\n", "bom": codecs.BOM_UTF8 + b"pw\n", "bare": b"pw"}
    whole = {"pem": b"a\nb\n", "binary": b"\x00\x01\n"}
    for name, content in (lines | whole).items():
        write(admin, f"values/{name}", content)
    report = json.loads(admin.run_ok("secret import values --service shop --format json"))
    assert read(cluster, *lines, *whole) == [b"pw"] * len(lines) + [*whole.values()]
    assert {row["where"]: row["dropped"] for row in report if "dropped" in row} == {
        "lf": ["lf"],
        "crlf": ["cr", "lf"],
        "bom": ["bom", "lf"],
    }


@pytest.mark.parametrize(
    ("content", "label"),
    [(b"\n", "a=b"), (b" \r\n", "a=b"), ("pw".encode("utf-16"), "a=b"), (b"k\n", "read-once=key")],
)
def test_unclear_file_needs_raw_until_it_is_stored(cluster, admin, content, label):
    admin.run_ok(f"secret label db {label}")
    write(admin, "values/db", content)
    write(admin, "values/new", content)
    line = f"{FOLDER} --label {label}"
    for key in ("db", "new"):
        assert_refused(admin, f"{line} {key}")
    admin.run_ok(f"{line} --raw")
    admin.run_ok(line)
    assert read(cluster, "db", service="web") == [content]


def test_stored_line_break_stays_until_the_file_loses_it(cluster, admin):
    for content, flags in ((b"one\n", "--raw"), (b"one\n", ""), (b"one", "")):
        write(admin, "values/db", content)
        admin.run_ok(f"{FOLDER} {flags}")
        assert read(cluster, "db", service="web") == [content]
    assert list_versions(admin) == {"db": 3}


def test_values_of_an_export_and_of_another_tool_keep_their_line_break(cluster, admin):
    exported = b"".join(encode_batches([ExportedSecret("db", {}, b"a\n")]))
    manifest = b'kind: Secret\nmetadata: {name: k}\ndata: {B: "Ygo="}\n'
    for document in (exported, manifest, b'C="c\\n"'):
        admin.run_ok("secret import - --service shop", document)
    assert read(cluster, "db", "B", "C") == [b"a\n", b"b\n", b"c\n"]


@pytest.mark.threat("T-245")
@pytest.mark.parametrize("how", ["created", "equal", "rotated"])
def test_unedited_file_does_not_undo_the_import_of_another(cluster, admin, how):
    old, new = (f"secret import {name} --service shop --rotate" for name in ("old.env", "./.env"))
    if how != "created":
        write(admin, ".env", "PASSWORD=c4n4ry-old" if how == "equal" else "PASSWORD=first")
        admin.run_ok(new)
    write(admin, "old.env", "PASSWORD=c4n4ry-old")
    admin.run_ok(old)
    write(admin, ".env", "PASSWORD=new")
    admin.run_ok(new)
    assert_refused(admin, old)
    assert read(cluster, "PASSWORD") == [b"new"]
    admin.follow_advice("secret import")
    admin.run_ok(old)
    assert read(cluster, "PASSWORD") == [b"c4n4ry-old"]
    assert_refused(admin, f"{SHOP} --rotate")


def test_return_to_an_earlier_value_is_an_edit_also_if_another_file_has_that_value(cluster, admin):
    write(admin, "copy.env", "PASSWORD=good")
    admin.run_ok("secret import copy.env --service shop")
    for value in ("good", "bad", "good"):
        write(admin, ".env", f"PASSWORD={value}")
        admin.run_ok(f"{SHOP} --rotate")
        assert read(cluster, "PASSWORD") == [value.encode()]
    admin.run_ok("secret import copy.env --service shop")
