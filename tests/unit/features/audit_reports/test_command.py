"""`strongroom audit`: its requests, paging, output files, and reports of a damaged audit log."""

import json
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.audit_reports import command as audit
from strongroom.cluster.pki.audit_statement import AuditStatement, StatedHead, sign
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority
from tests.harness.fakes.screen import capture_errors, capture_screen
from tests.unit.cli.canned import Canned, ReceivedRequest, Reply
from tests.unit.cli.fixtures import Run, admin, authority, context, files, home, manager, run

__all__ = ["admin", "authority", "context", "files", "home", "manager", "run"]  # fixtures

REQUEST_ID = "r" * 26
ENTRY: dict[str, Any] = {
    "position": 7,
    "at": "2026-01-01T00:00:00.000Z",
    "caller": "spiffe://lab.example/operator/alice",
    "action": "secret.rotate",
    "resource": "secret/db",
    "allowed": True,
    "count": 1,
    "detail": "",
    "request_id": REQUEST_ID,
    "chain": "audit/m/b/0",
    "link": 3,
}
REFUSED = {**ENTRY, "position": 9, "allowed": False, "count": 3, "request_id": "", "detail": "x"}
LINE = (
    f"2026-01-01T00:00:00.000Z  allowed  operator/alice  secret.rotate  secret/db  [{REQUEST_ID}]"
)
REFUSED_LINE = (
    "2026-01-01T00:00:00.000Z  REFUSED  operator/alice  secret.rotate  secret/db  x3  (x)"
)
VERDICT: dict[str, Any] = {
    "whole": True,
    "revision": 40,
    "links": 12,
    "records": 9,
    "chains": [{"chain": "audit/m/b/0", "last_link": 12, "digest": "00"}],
    "checkpoint": None,
    "wrong": [],
}


def build_page(*entries: dict[str, Any], cursor: int | None = None) -> Reply:
    return 200, {"entries": list(entries), "next": cursor, "up_to": 10}


def test_audit_query_fetches_all_pages_even_after_an_empty_page(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on(
        "GET /v1/audit", build_page(ENTRY, cursor=7), build_page(cursor=8), build_page(REFUSED)
    )
    done = run("audit", "query", "--action", "secret", "--caller", "operator/alice", "--refused")
    assert done.code == 0
    assert done.err == ""
    assert done.out.splitlines() == [LINE, REFUSED_LINE]
    request = "/v1/audit?caller=operator%2Falice&action=secret&refused=true"
    assert [a.path for a in manager.requests] == [
        request,
        f"{request}&cursor=7",
        f"{request}&cursor=8",
    ]


def test_piped_entry_ends_with_its_address_and_changes(run, manager, context):
    change = {"object": "", "setting": "keep", "old": "1", "new": "7"}
    entry = {**ENTRY, "address": "10.0.0.7", "changes": [change]}
    manager.on("GET /v1/audit", build_page(entry))
    assert run("audit", "query").out == f"{LINE}  from 10.0.0.7  keep: 1 -> 7\n"


def test_audit_query_accepts_timestamps_and_durations(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/audit", build_page())
    assert run("audit", "query", "--since", "1h", "--until", "2026-01-31T12:00Z").code == 0
    assert "until=2026-01-31T12%3A00%3A00%2B00%3A00" in manager.get_only_request().path
    assert run("audit", "query", "--since", "yesterday").code == 2


def test_audit_tail_prints_the_newest_entry_last(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("GET /v1/audit", build_page(REFUSED, cursor=9), build_page(ENTRY))
    done = run("audit", "tail", "-n", "2")
    assert done.out.splitlines() == [LINE, REFUSED_LINE]
    assert manager.requests[0].path == "/v1/audit?order=newest&limit=2"


def test_audit_tail_follow_resumes_from_the_last_position(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "FOLLOW_S", 0.0)

    def refuse(request: ReceivedRequest) -> Reply:
        return 403, {"code": "permission_denied", "message": "over", "retryable": False}

    manager.on("GET /v1/audit", build_page(ENTRY), build_page(REFUSED), refuse)
    done = run("audit", "tail", "-f")
    assert done.out.splitlines() == [LINE, REFUSED_LINE]
    assert manager.requests[1].path == "/v1/audit?cursor=10"
    assert done.code == 3


def test_audit_verify_prints_its_verdict_and_exits_1_on_damage(
    run: Run, manager: Canned, context: Context
) -> None:
    broken = {**VERDICT, "whole": False, "wrong": [{"kind": "audit", "what": "a link is gone"}]}
    manager.on("GET /v1/audit/verification", (200, VERDICT), (200, broken))
    whole = run("audit", "verify")
    assert whole.code == 0
    assert whole.err == ""
    assert "verdict      whole, at revision 40" in whole.out
    done = run("audit", "verify")
    assert done.code == 1
    assert "wrong        audit: a link is gone" in done.out
    assert "docs/how-to/audit.md#integrity" in done.err


@pytest.mark.parametrize(
    ("action", "advice"), [("node.evict", "node.remove"), ("secret.rotat", "`--action secret`")]
)
def test_query_for_an_action_without_entries_suggests_another(
    run: Run, manager: Canned, context: Context, action: str, advice: str
) -> None:
    manager.on("GET /v1/audit", (200, {"entries": [], "next": None, "up_to": 0}))
    with capture_errors() as screen:
        run("audit", "query", "--action", action)
    assert advice in " ".join(screen.getvalue().split())


def test_export_writes_a_new_file_and_a_signed_checkpoint(
    run: Run, manager: Canned, context: Context, authority: ClusterAuthority, tmp_path: Path
) -> None:
    manager.on("GET /v1/audit", build_page(ENTRY, REFUSED))
    manager.on("GET /v1/audit/checkpoint", (200, sign_checkpoint(authority)))
    target = tmp_path / "audit.jsonl"
    assert run("audit", "export", str(target)).code == 0
    assert (tmp_path / "audit.jsonl.checkpoint").stat().st_mode & 0o777 == 0o600
    assert manager.requests[-1].path == "/v1/audit/checkpoint", "after the last page"
    assert [json.loads(line) for line in target.read_text().splitlines()] == [ENTRY, REFUSED]
    assert target.stat().st_mode & 0o777 == 0o600
    again = run("audit", "export", str(target))
    assert again.code == 1
    assert "exists already; name a new file" in again.err


def sign_checkpoint(authority: ClusterAuthority) -> dict[str, Any]:
    """Return an audit checkpoint signed by a manager of this authority's cluster."""
    manager = authority.issue(Kind.MANAGER, "m1")
    statement = AuditStatement(
        cluster_id="c1", trust_domain=TRUST_DOMAIN, manager_id="m1",
        at=authority.clock.now_s(), incarnation_counter=1, incarnation_unique="first",
        revision=7, checkpoint=0, chains=(StatedHead("audit/m1/b1/0", 3, "ab" * 32),),
    )  # fmt: skip
    file = sign(statement, manager.key_pem, manager.chain_pem, authority.root_der)
    return dict(json.loads(file))


def test_audit_verify_sends_a_saved_checkpoint_and_reports_whether_the_log_matches_it(
    run: Run, manager: Canned, context: Context, authority: ClusterAuthority, tmp_path: Path
) -> None:
    """A saved audit checkpoint can reveal that the store was rolled back. Requests normally demand
    a store at least as recent as the client last saw. `audit verify` must not, or a rolled-back
    manager could not respond to it.
    """
    manager.on("GET /v1/audit/checkpoint", (200, sign_checkpoint(authority)))
    found = {
        "compared": {
            "at": "2026-01-01T00:00:00.000Z", "manager_id": "m1", "chains": 1, "forgotten": ["x"]
        }
    }  # fmt: skip
    lost = {"whole": False, "wrong": [{"kind": "audit", "what": "links 2 to 3 are missing"}]}
    manager.on("POST /v1/audit/verification", (200, VERDICT | found), (200, VERDICT | found | lost))
    target = tmp_path / "kept"
    done = run("audit", "checkpoint", "--output", str(target))
    assert done.code == 0
    assert done.out == ""
    words = ("audit", "verify", "--checkpoint", str(target))
    whole = run(*words)
    assert whole.code == 0
    assert whole.err == ""
    assert "with 1 chain, signed by manager m1 at" in whole.out
    assert "1 of them ended and were deleted since" in whole.out
    request = manager.requests[-1]
    assert request.body == target.read_bytes()
    assert request.headers["strongroom-revision"].startswith("0.")
    done = run(*words)
    assert done.code == 1
    assert "wrong        audit: links 2 to 3 are missing" in done.out


def test_audit_verify_offline_checks_a_checkpoint_without_a_manager(
    run: Run, manager: Canned, context: Context, authority: ClusterAuthority, tmp_path: Path
) -> None:
    target = tmp_path / "kept"
    target.write_text(json.dumps(sign_checkpoint(authority)))
    words = ("audit", "verify", "--offline", "--checkpoint", str(target))
    done = run(*words)
    assert done.code == 0
    assert done.err == ""
    assert "signed by    manager m1" in done.out
    assert "chain        audit/m1/b1/0 up to link 3" in done.out
    assert json.loads(run(*words, "--format", "json").out)["cluster_id"] == "c1"
    target.write_text(json.dumps(sign_checkpoint(ClusterAuthority())))
    done = run(*words)
    assert done.code == 3
    assert "not of this cluster" in done.err
    assert manager.requests == []
    # Online, such a file passes only if the manager knows its authority as a replaced one.
    manager.on("POST /v1/audit/verification", (200, VERDICT | {"compared": {}}))
    done = run("audit", "verify", "--checkpoint", str(target))
    assert done.code == 3
    assert "not of this cluster" in done.err
    assert run("audit", "verify", "--offline").code == 1


def test_checkpoint_signed_by_another_cluster_is_not_written(
    run: Run, manager: Canned, context: Context, tmp_path: Path
) -> None:
    manager.on("GET /v1/audit/checkpoint", (200, sign_checkpoint(ClusterAuthority())))
    target = tmp_path / "kept"
    assert run("audit", "checkpoint", "--output", str(target)).code == 3
    assert not target.exists()


def test_failed_audit_export_leaves_no_file(
    run: Run, manager: Canned, context: Context, tmp_path: Path
) -> None:
    refusal = (403, {"code": "permission_denied", "message": "no", "retryable": False})
    manager.on("GET /v1/audit", build_page(ENTRY, cursor=7), refusal)
    assert run("audit", "export", str(tmp_path / "audit.jsonl")).code == 3
    assert not (tmp_path / "audit.jsonl").exists()


ARCHIVES: dict[str, Any] = {
    "archives": [
        {"name": "1.links", "verdict": "whole", "number": 1, "links": 9, "follows": "", "why": ""},
        {"name": "2.links", "verdict": "broken", "number": None, "links": 0, "why": "cut off"},
    ],
    "whole": False,
}


def test_audit_archives_lists_broken_files_and_exits_1(run: Run, admin: Canned) -> None:
    whole = {"archives": ARCHIVES["archives"][:1], "whole": True}
    none: dict[str, Any] = {"archives": [], "whole": True}
    admin.on("GET /admin/audit/archives", (200, ARCHIVES), (200, whole), (200, none))
    done = run("audit", "archives", "--admin-socket", admin.endpoint)
    assert done.code == 1
    assert [line.split()[:2] for line in done.out.splitlines()[1:]] == [
        ["1.links", "whole"],
        ["2.links", "broken"],
    ]
    assert "damaged or missing; see docs/how-to/audit.md#integrity" in done.err
    assert run("audit", "archives", "-q", "--admin-socket", admin.endpoint).out == "1.links\n"
    empty = run("audit", "archives", "--admin-socket", admin.endpoint)
    assert empty.code == 0
    assert empty.err == ""


@pytest.mark.parametrize(
    ("last", "code", "message"),
    [
        ({"done": True}, 0, ""),
        ({"error": {"code": "audit_chain_broken", "message": "it was cut"}}, 1, "it was cut"),
        (None, 5, "the manager's response is incomplete"),
    ],
)
def test_archive_is_exported_completely_or_not_at_all(
    run: Run, admin: Canned, tmp_path: Path, last: object, code: int, message: str
) -> None:
    lines = [ENTRY] if last is None else [ENTRY, last]
    content = b"".join(json.dumps(line).encode() + b"\n" for line in lines)
    admin.on("GET /admin/audit/archives/1.links", (200, content))
    target = tmp_path / "old.jsonl"
    words = ("audit", "export", str(target), "--archive", "1.links")
    done = run(*words, "--admin-socket", admin.endpoint)
    assert done.code == code
    assert message in done.err
    assert target.exists() == (code == 0)


@pytest.mark.parametrize(
    ("flag", "hint", "is_wrong"),
    [
        ("--resource=token/ID", "join-token/ID", True),
        ("--action=evict", "node.remove", True),
        ("--resource=db", "tail", False),
        ("--resource=secret/db", "tail", False),
        ("--refused", "seconds", False),
    ],
)
def test_query_without_a_match_names_the_likely_reason_but_a_pipe_gets_only_mistakes(
    run, manager, context, flag, hint, is_wrong
):
    manager.on("GET /v1/audit", build_page())
    with capture_errors() as screen:
        run("audit", "query", flag)
    assert hint in screen.getvalue()
    assert (hint in run("audit", "query", flag).err) is is_wrong


def test_terminal_shows_a_failed_verification_and_the_archive(run, manager, context):
    end = {"number": 1, "at": ENTRY["at"], "export": "1.audit", "exported_by": "m" * 26}
    wrong = [{"kind": "record", "what": "secret db differs"}]
    verdict = {**VERDICT, "whole": False, "checkpoint": end, "wrong": wrong}
    manager.on("GET /v1/audit/verification", (200, verdict))
    manager.on("GET /v1/managers", (200, {"managers": [{"id": "m" * 26, "name": "m1"}]}))
    with capture_screen(100) as screen:
        assert run("audit", "verify").code == 1
    assert screen.lines()[2:] == [
        "archived     older entries, last at 2026-01-01 00:00:00 UTC in 1.audit on manager m1",
        "verdict      FAILED, at revision 40",
        "wrong        record: secret db differs",
    ]
