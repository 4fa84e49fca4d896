"""The findings that one failed change causes are one problem for a reader."""

from strongroom.cluster.client.finding_report import select_findings

BACK = "strongroom secret rollback db --to 1"


def build_finding(code, problem, *commands, name):
    return {
        "level": "unhealthy",
        "code": code,
        "problem": problem,
        "objects": [{"kind": "service", "name": name}, {"kind": "node", "name": "n1"}],
        "fixes": [{"when": problem, "command": command} for command in commands],
    }


def select(*findings):
    return select_findings({"findings": list(findings), "managers": []})[0]


def test_findings_with_the_same_rollback_become_one_that_keeps_every_fact_and_fix():
    resume = "strongroom rollout resume r1"
    (merged,) = select(
        build_finding("program_outdated", "service web crashed", BACK, name="web"),
        build_finding("program_outdated", "service api crashed", BACK, name="api"),
        build_finding("rollout_paused", "the rollout is paused", resume, BACK, name="web"),
    )
    assert merged["problem"] == "Service web crashed. Service api crashed. The rollout is paused"
    assert [fix["command"] for fix in merged["fixes"]] == [BACK, resume]
    assert [named["name"] for named in merged["objects"]] == ["web", "n1", "api"]


def test_findings_with_another_rollback_or_another_shared_fix_stay_apart():
    findings = [
        build_finding("program_outdated", "web crashed", BACK, name="web"),
        build_finding("program_outdated", "api crashed", BACK.replace("db", "key"), name="api"),
        build_finding("node_down", "n1 is down", "journalctl -u strongroom-agent", name="a"),
        build_finding("node_down", "n2 is down", "journalctl -u strongroom-agent", name="b"),
    ]
    assert select(*findings) == findings


def test_failing_service_without_a_rollback_joins_only_its_own_paused_update():
    paused = build_finding(
        "rollout_paused", "it is paused", "strongroom rollout resume r", name="a"
    )
    own, other = (build_finding("service_failing", f"service {n} fails", name=n) for n in "ab")
    problems = [finding["problem"] for finding in select(own, other, paused)]
    assert problems == ["Service a fails. It is paused", "service b fails"]
