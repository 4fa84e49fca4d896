"""Tests the shell completion of names of secrets, configs, services, nodes and contexts."""

import pytest

from strongroom.cluster.features.completion.names import find_wanted
from tests.unit.cli.fixtures import build_client_context


@pytest.mark.parametrize(
    ("line", "kind", "context"),
    [
        ("secret rotate ", "secret", None),
        ("secret rotate --overlap 5m d", "secret", None),
        ("secret rm -q db ", "secret", None),
        ("config inspect ", "config", None),
        ("service logs ", "service", None),
        ("service update --label a = b ", "service", None),  # as bash splits it
        ("service update web --secret-rm ", "secret", None),
        ("service create web --config ", "config", None),
        ("secret import .env --service ", "service", None),
        ("--context prod node evict ", "node", "prod"),
        ("--format json --context=prod node drain n1 ", "node", "prod"),
        ("node inspect --context = 'prod' ", "node", "prod"),
    ],
)
def test_tab_completion_infers_which_kind_of_object_to_list_from_the_typed_words(
    line, kind, context
):
    words = line.split(" ")
    assert find_wanted(words) == (kind, words[-1], context)


@pytest.mark.parametrize(
    "line",
    [
        "secret create ",
        "secret rotate db ",
        "secret rotate --overlap ",
        "secret import ",
        "secret ls ",
        "secret unknown ",
        "service update web ",
        "service update web --secret source = db,target = d",
        "node evict --admin-socket /a.sock ",
        "team create ",
        "token rm ",
        "",
    ],
)
def test_completion_contacts_a_manager_only_for_arguments_that_name_existing_objects(line):
    assert find_wanted(line.split(" ")) is None


def test_tab_completion_lists_names_from_the_cluster_chosen_by_the_context_flag(
    authority, files, manager, second_manager, run
):
    used, named = manager, second_manager
    files.save(build_client_context(authority, (used.endpoint,)))
    files.save(build_client_context(authority, (named.endpoint,), name="prod", renew_in_s=-1))
    names = ["n1", "n2", "other", "n;reboot", "n$(id)", "n3\nreboot"]
    named.on("GET /v1/nodes", (200, {"nodes": [{"name": name} for name in names]}))
    named.revision, named.asks_to_renew = f"1.{'a' * 26}.7", True

    def read_files():
        paths = files.directory.parent.rglob("*")
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = read_files()
    done = run("completion", "bash", "--names", stdin=b"node\0rm\0--context\0prod\0n\0")
    assert done.code == 0
    assert done.out == "n1\nn2\n"
    assert done.err == ""
    assert used.requests == []
    assert named.get_only_request().method == "GET"
    assert read_files() == before


@pytest.mark.threat("T-202")
@pytest.mark.control("T-202", without="cluster/protocol/ids.py::check_name")
def test_completion_drops_a_name_that_contains_a_shell_command(
    authority, files, manager, run, monkeypatch
):
    """Tab completion inserts names that come from a manager. If they were not validated, a hostile
    manager could put `n1;reboot` on the user's command line.
    """
    files.save(build_client_context(authority, (manager.endpoint,)))

    def complete_node():
        manager.on("GET /v1/nodes", (200, {"nodes": [{"name": "n1;reboot"}]}))
        return run("completion", "bash", "--names", stdin=b"node\0rm\0n\0").out

    assert complete_node() == ""
    monkeypatch.setattr("strongroom.cluster.features.completion.names.check_name", str)
    assert complete_node() == "n1;reboot\n"
