"""`strongroom store recover-quorum` warns of data loss, and does nothing without consent."""

import io
import json

import pytest

from tests.harness.documentation.printed_commands import find_commands
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

LOSS = {
    "own": "a:1",
    "voters": ["a:1", "b:1", "c:1"],
    "unreachable": ["b:1", "c:1"],
    "revision": 7,
}
STEPS = b'{"step": "opening the store"}\n{"done": true}\n'


@pytest.fixture
def words(admin: Canned) -> tuple[str, ...]:
    admin.on("GET /admin/lost-quorum", (200, LOSS))
    admin.on("POST /admin/recover-quorum", (200, STEPS))
    return ("store", "recover-quorum", "--admin-socket", admin.endpoint)


class _Terminal(io.TextIOWrapper):
    """A standard input that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


def _list_requests(admin: Canned) -> list[str]:
    return [f"{request.method} {request.path}" for request in admin.requests]


def test_recover_quorum_refuses_a_confirmation_from_piped_input(
    run: Run, admin: Canned, words: tuple[str, ...]
) -> None:
    done = run(*words, stdin=b"data may be lost\n")
    assert done.code == 1
    assert "2 of 3 managers do not answer: b:1, c:1" in done.err
    assert "revision 7" in done.err
    assert "needs your consent" in done.err
    assert _list_requests(admin) == ["GET /admin/lost-quorum"]


def test_recover_quorum_warns_that_it_will_remove_a_manager_that_is_still_reachable(
    run: Run, admin: Canned, words: tuple[str, ...]
) -> None:
    voters = ["a:1", "b:1", "c:1", "d:1"]
    admin.on("GET /admin/lost-quorum", (200, {**LOSS, "voters": voters}))
    done = run(*words)
    assert done.code == 1
    assert "2 of 4 managers do not answer: b:1, c:1" in done.err
    assert "d:1 responds, but will be removed too; if its data is newer, run this" in done.err
    assert "a:1 responds" not in done.err


@pytest.mark.parametrize(("typed", "code"), [("yes", 1), ("", 1), ("data may be lost", 0)])
def test_recover_quorum_requires_the_exact_confirmation_phrase(
    run: Run,
    admin: Canned,
    words: tuple[str, ...],
    typed: str,
    code: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(io, "TextIOWrapper", _Terminal)
    done = run(*words, stdin=f"{typed}\n".encode())
    assert done.code == code, done
    assert ("POST /admin/recover-quorum" in _list_requests(admin)) == (code == 0)


def test_yes_flag_skips_the_confirmation_prompt_of_recover_quorum(
    run: Run, admin: Canned, words: tuple[str, ...]
) -> None:
    done = run(*words, "--yes")
    assert done.code == 0
    assert done.out == "opening the store\nthis manager is now the only one of the cluster\n"
    assert json.loads(admin.requests[-1].body) == {
        "data_may_be_lost": True,
        "await_admission": True,
    }
    assert "recent evictions" in done.err


@pytest.mark.parametrize("flags", [(), ("--await-admission",)])
def test_recover_quorum_asks_for_admission_with_or_without_the_flag(run, admin, words, flags):
    assert run(*words, "--yes", *flags).code == 0
    assert json.loads(admin.requests[-1].body)["await_admission"] is True


def test_recover_quorum_prints_commands_to_readmit_locked_out_nodes_and_operators(
    run, admin, words
):
    right = {"kind": "operator", "description": "ada", "command": ["operator", "admit", "ada"]}
    review = {
        "rights": [right],
        "operators": [],
        "unlock_keys": ["k"],
        "waiting_nodes": ["n1"],
    }
    line = json.dumps({"step": "rights are suspended", "review": review}).encode()
    admin.on("POST /admin/recover-quorum", (200, line + b"\n" + STEPS))
    done = run(*words, "--yes")
    assert find_commands(done.out) == [
        [*command.split(), "--admin-socket", admin.endpoint]
        for command in ("operator admit ada", "backup lost", "node admit n1")
    ]
