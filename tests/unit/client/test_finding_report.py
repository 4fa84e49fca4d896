"""The findings of one group are one problem for a reader."""

from strongroom.cluster.client.finding_report import merge_findings

BACK = "strongroom secret rollback db --to 1"


def build_finding(code, problem, *commands, name="web", level="unhealthy", **link):
    return {
        "level": level,
        "code": code,
        "problem": problem,
        "objects": [{"kind": "service", "name": name}, {"kind": "node", "name": "n1"}],
        "fixes": [{"when": problem, "command": command} for command in commands],
        **link,
    }


def list_commands(problem):
    return [fix["command"] for fix in problem["fixes"]]


def test_failed_change_keeps_every_fact_and_each_repair_once():
    resume, group = "strongroom rollout resume r1", "failed_change/1"
    (problem,) = merge_findings(
        [
            build_finding("program_outdated", "web crashed", BACK, group=group, cause={}),
            build_finding("program_outdated", "api too", BACK, name="api", group=group, cause={}),
            build_finding("rollout_paused", "it is paused", resume, group=group),
        ]
    )
    assert problem["problem"] == "it is paused"
    assert problem["effects"] == ["Web crashed", "Api too"]
    assert list_commands(problem) == [resume, BACK]
    assert [named["name"] for named in problem["objects"]] == ["web", "n1", "api"]


def test_failed_change_without_a_finding_is_led_by_its_worst_consequence():
    link = {"group": "failed_change/1", "cause": {}}
    (problem,) = merge_findings(
        [
            build_finding("revocation_owed", "it waits", "follow", level="weak", **link),
            build_finding("program_outdated", "web crashed", BACK, **link),
        ]
    )
    assert problem["problem"] == "web crashed"
    assert list_commands(problem) == [BACK]


def test_dead_node_has_only_its_own_repair_and_one_sentence_for_its_services():
    link = {"group": "node_down", "cause": {}}
    (problem,) = merge_findings(
        [
            build_finding("service_lacks_tasks", "", "scale down", name="web", **link),
            build_finding("service_lacks_tasks", "", name="api", **link),
            build_finding("node_down", "n1 is down", "start it", group="node_down"),
        ]
    )
    assert problem["effects"] == ["Services web, api lack nodes"]
    assert list_commands(problem) == ["start it"]


def test_findings_stay_apart_without_a_common_group_even_if_they_share_a_repair():
    findings = [
        build_finding("program_outdated", "a", BACK),
        build_finding("program_outdated", "b", BACK),
        build_finding("program_outdated", "c", BACK, group="failed_change/1"),
    ]
    assert [problem["problem"] for problem in merge_findings(findings)] == ["a", "b", "c"]
