"""A line of text reaches the program as it was meant, however it was saved, or it is refused."""

import codecs
import json

import pytest

from tests.harness.simulation.user import admin, cluster

__all__ = ["admin", "cluster"]

BOM = codecs.BOM_UTF8
UTF_16 = codecs.BOM_UTF16_LE + "pw\r\n".encode("utf-16-le")
KEY = "--label read-once=key"


def read(cluster, name="db"):
    return cluster.agents[0].read("web", name)


def count_versions(admin, name="db"):
    return len(admin.inspect("secret", name)["versions"])


def create(admin, flags, value):
    output = admin.run_ok(f"secret create new {flags}", value)
    admin.run_ok("service update web --secret-add new")
    return output


def test_line_is_the_same_value_from_any_pipe_or_file(cluster, admin):
    assert "dropped the final line break" in admin.run_ok("secret rotate db", b"pw\n")
    assert read(cluster) == b"pw"

    for saved, dropped in [(b"pw", None), (b"pw\r\n", ["cr", "lf"]), (BOM + b"pw", ["bom"])]:
        (admin.home / "saved").write_bytes(saved)
        for source in ("", "-", "saved"):
            result = json.loads(admin.run_ok(f"secret rotate db {source} --format json", saved))
            assert (result["unchanged"], result.get("dropped")) == (True, dropped)
    assert (read(cluster), count_versions(admin)) == (b"pw", 2)


@pytest.mark.parametrize("flags", ["", "- --generate hex --rotate-every 30d"])
def test_new_secret_says_what_was_dropped(cluster, admin, flags):
    output = create(admin, f"{flags} --format json", BOM + b"pw\n")

    assert json.loads(output)["dropped"] == ["bom", "lf"]
    assert read(cluster, "new") == b"pw"


def test_several_lines_and_binary_data_are_stored_whole(cluster, admin):
    for value in (b"a\nb\n", b"\x00\xff\n"):
        assert "dropped" not in admin.run_ok("secret rotate db", value)
        assert read(cluster) == value


@pytest.mark.parametrize(
    ("flags", "value"), [("", b"\n"), ("", BOM + b" \r\n"), ("", UTF_16), (KEY, b"key\n")]
)
def test_blank_or_ambiguous_value_changes_nothing_without_the_raw_flag(
    cluster, admin, flags, value
):
    admin.run_failing(1, f"secret create new {flags}", value)
    create(admin, flags, b"working")
    admin.run_failing(1, "secret rotate new", value)
    assert read(cluster, "new") == b"working"

    admin.run_ok(f"secret rotate new {admin.extract_from_message('add (--raw)')}", value)
    assert read(cluster, "new") == value


@pytest.mark.parametrize(
    ("flags", "value"), [("", b"pw\n"), ("", BOM + b"pw\r\n"), ("", UTF_16), (KEY, b"key\n")]
)
def test_file_that_was_stored_whole_is_unchanged(cluster, admin, flags, value):
    create(admin, f"--raw {flags}", value)

    for _ in range(2):
        result = json.loads(admin.run_ok("secret rotate new --format json", value))
        assert result["unchanged"]
        assert "dropped" not in result
    assert (read(cluster, "new"), count_versions(admin, "new")) == (value, 1)


def test_line_break_that_was_stored_by_mistake_can_be_removed(cluster, admin):
    admin.run_ok("secret rotate db --raw", b"pw\n")
    assert "printf %s" in admin.run_ok("secret rotate db", b"pw\n")

    admin.run_ok("secret rotate db", b"pw")

    assert read(cluster) == b"pw"
