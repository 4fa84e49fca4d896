"""People see an audit entry's changes in a few words, and routine entries folded."""

import shlex

import pytest

from strongroom.cluster.client import audit_entries
from strongroom.cluster.client.audit_entries import describe_changes, fold_routine, with_names
from strongroom.cluster.client.manager_names import ManagerNames

ID = "m" * 26
MANAGERS = ManagerNames(lambda: [{"id": ID, "name": "m1"}])


def build_entry(action="secret.update", *changes, **fields):
    names = ("object", "setting", "old", "new")
    return {
        "caller": f"spiffe://t/manager/{ID}", "action": action, "resource": "secret/db",
        "allowed": True, "detail": "",
        "changes": [dict(zip(names, change, strict=True)) for change in changes], **fields,
    }  # fmt: skip


def test_each_object_gets_one_line_with_dates_for_timestamps() -> None:
    entry = build_entry(
        "secret.update",
        ("secret/db", "keep", "1", "7"),
        ("secret/db", "label", "a=b", None),
        ("secret/db", "expires", None, "2030-01-02T03:04:05.678Z"),
        ("operator/bob", "exists", "yes", "no"),
        ("operator/bob", "role", "admin", None),
        ("", "cut", None, "12"),
    )
    assert describe_changes(entry) == [
        "keep: 1 -> 7; label: a=b -> none; expires: 2030-01-02 03:04:05",
        "operator/bob removed; role was admin",
        "and 12 more changes, which did not fit into the log",
    ]


def test_ids_of_nodes_and_managers_are_replaced_by_names() -> None:
    eviction = with_names(build_entry(resource=f"node/{'n' * 26}", node="n9"), MANAGERS)
    assert (eviction["caller"], eviction["resource"]) == ("manager/m1", "node/n9")
    by_node = build_entry(caller=f"spiffe://t/node/{'n' * 26}", resource=f"manager/{ID}", node="n9")
    named = with_names(by_node, MANAGERS)
    assert (named["caller"], named["resource"]) == ("node/n9", "manager/m1")


def test_detail_is_shortened_only_by_what_the_changes_repeat() -> None:
    detail, label = "attached: secret/a; label a: none -> 'b'", ("secret/db", "label", None, "a=b")
    assert [
        with_names(build_entry("service.update", *changes, detail=detail), MANAGERS)["detail"]
        for changes in ([label], [], [label, ("", "cut", None, "1")])
    ] == ["attached: secret/a", detail, detail]


def test_only_the_managers_housekeeping_is_folded() -> None:
    finished = build_entry("rollout.update", ("secret/db", "rollout", "running", "finished"))
    notable = [
        build_entry("rollout.update", ("secret/db", "rollout", "running", "paused")),
        build_entry("rollout.update", detail="db rolled back"),
        build_entry("secret.retire"),
        build_entry("record.sweep", allowed=False),
        build_entry("placement.change", caller=f"node/{ID}"),
    ]
    entries = [finished, build_entry("cluster.alive"), *notable, build_entry("placement.change")]
    assert list(fold_routine(entries)) == [
        "2 routine entries of the managers",
        *notable,
        "1 routine entry of the managers",
    ]


@pytest.mark.threat("T-227")
@pytest.mark.control("T-227", without="cluster/client/audit_entries.py::_format_value")
def test_label_would_pass_for_another_change_if_it_were_not_quoted(monkeypatch) -> None:
    def list_words(value: str) -> list[str]:
        (line,) = describe_changes(build_entry("secret.label", ("secret/db", "label", None, value)))
        return shlex.split(line)

    assert list_words("a=b; hook: evil") == ["label:", "a=b; hook: evil"]
    assert "`" not in "".join(list_words("a=`strongroom node rm n1`"))
    monkeypatch.setattr(audit_entries, "_format_value", lambda _setting, value: value)
    assert "hook:" in list_words("a=b; hook: evil")


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (("health-cmd", "set", "removed"), "health-cmd removed"),
        (("hook", "set", "removed"), "hook: set -> removed"),
        (("name-reserved", "no", "yes"), "the name stays reserved"),
    ],
)
def test_change_with_cryptic_values_is_put_into_words(change: tuple, words: str) -> None:
    assert describe_changes(build_entry("service.update", ("secret/db", *change))) == [words]


def test_recorded_query_shows_dates() -> None:
    entry = build_entry("audit.read", detail="read since=1799025802.0 refused=True")
    assert with_names(entry, MANAGERS)["detail"] == "read since=2027-01-04T01:23:22Z refused"


def test_new_version_is_not_said_to_be_retired() -> None:
    entry = build_entry("rotation.step", detail="r: hook db is told retire of version 2")
    assert with_names(entry, MANAGERS)["detail"].endswith("to retire what preceded version 2")


def test_loss_of_a_node_is_shown_but_the_loss_of_thousands_is_folded() -> None:
    down, moved = build_entry("node.down"), build_entry("placement.change")
    assert list(fold_routine([down, moved])) == [down, "1 routine entry of the managers"]
    assert list(fold_routine([down, moved] * 2_000)) == [
        "4,000 entries of the managers, with 2,000 node.down"
    ]


def test_refusal_lists_its_objects_unless_the_resource_is_the_only_one() -> None:
    assert describe_changes(build_entry(objects=["secret/db"])) == []
    assert describe_changes(build_entry(objects=["secret/db", "secret/b", "secret/*"])) == [
        "objects: secret/db, secret/b, and more of the kind secret, which did not fit"
    ]
