"""Tests the GitHub Actions workflows: their jobs, make targets and read-only permissions."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[3]
PULL_REQUEST, NIGHTLY, SET_UP = (
    yaml.safe_load((ROOT / ".github" / name).read_text())
    for name in ("workflows/ci.yml", "workflows/nightly.yml", "actions/set-up/action.yml")
)
JOBS = PULL_REQUEST["jobs"] | NIGHTLY["jobs"]
STEPS = [step for job in (*JOBS.values(), SET_UP["runs"]) for step in job["steps"]]
COMMANDS = [step["run"] for step in STEPS if "run" in step]
MATRIX = JOBS["part"]["strategy"]["matrix"]


def find_targets(lines):
    code = "\n".join(re.sub(r"(^|\s)#.*", "", line) for line in lines)
    calls = re.findall(r"\bmake(?: --[\w-]+)*((?: [a-z][a-z0-9-]*)+)", code)
    return {target for call in calls for target in call.split()}


def test_make_targets_are_detected_in_workflow_commands_but_not_in_comments():
    lines = ["step 9 make -- x", "sudo make --silent lint type A=b # make no more", "# make none"]
    assert find_targets(lines) == {"lint", "type"}


def test_every_make_target_and_script_used_by_ci_exists():
    existing = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert {"test", "test-all"} < find_targets(COMMANDS) <= existing
    scripts = re.findall(r"\btools/\S+", " ".join(COMMANDS))
    assert scripts
    assert [script for script in scripts if not (ROOT / script).is_file()] == []


def test_pull_request_workflow_runs_ci_in_at_most_six_jobs_with_a_fixed_seed():
    assert len(PULL_REQUEST["jobs"]) <= 6
    assert [name for name, job in PULL_REQUEST["jobs"].items() if "strategy" in job] == []
    assert {"run": ".ci/run"} in JOBS["gate"]["steps"]
    assert PULL_REQUEST["env"]["SEED"]


def test_nightly_workflow_runs_every_group_of_long_running_tests():
    parts = re.findall(r"^part-([a-z0-9-]+):", (ROOT / "tests/long.mk").read_text(), re.MULTILINE)
    assert MATRIX["part"] == parts


def test_container_engine_in_ci_keeps_its_data_on_a_volume_instead_of_overlayfs():
    (place,) = re.findall(
        r"work=\S*mktemp -d (/\S+)/", (ROOT / "tools/container_engine.sh").read_text()
    )
    assert place in JOBS["gate"]["container"]["volumes"]
    assert JOBS["part"]["container"] | {"image": ""} == JOBS["gate"]["container"] | {"image": ""}


def test_ci_tests_every_python_version_listed_in_the_package_classifiers():
    newest = re.findall(r"WITH_PYTHON=(\S+)", (ROOT / "Makefile").read_text())
    assert "make test-newest-python" in (ROOT / ".ci/run").read_text()
    tested = {(ROOT / ".python-version").read_text().strip(), *newest}
    assert tested == set(re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text()))


def test_workflows_are_read_only_and_do_not_persist_credentials():
    assert PULL_REQUEST["permissions"] == NIGHTLY["permissions"] == {"contents": "read"}
    assert [name for name, job in JOBS.items() if "permissions" in job] == []
    checkouts = [step for step in STEPS if step.get("uses", "").startswith("actions/checkout@")]
    assert {step["with"]["persist-credentials"] for step in checkouts} == {False}
