"""The hosted CI runs every part of `make test-all`, and may only read the repository."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[3]
WORKFLOW = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
STEPS = [step for job in WORKFLOW["jobs"].values() for step in job["steps"]]
COMMANDS = [step["run"] for step in STEPS if "run" in step]
MATRIX = WORKFLOW["jobs"]["debian"]["strategy"]["matrix"]


def find_targets(lines):
    code = "\n".join(re.sub(r"(^|\s)#.*", "", line) for line in lines)
    calls = re.findall(r"\bmake(?: --[\w-]+)*((?: [a-z][a-z0-9-]*)+)", code)
    return {target for call in calls for target in call.split()}


def test_targets_are_found_in_commands_but_not_in_comments():
    lines = ["step 9 make -- x", "sudo make --silent lint type A=b # make no more", "# make none"]
    assert find_targets(lines) == {"lint", "type"}


def test_every_target_and_script_of_the_workflow_exists():
    existing = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert {"test", "test-all"} < find_targets(COMMANDS) <= existing
    scripts = re.findall(r"\btools/\S+", " ".join(COMMANDS))
    assert scripts
    assert [script for script in scripts if not (ROOT / script).is_file()] == []


def test_workflow_runs_every_part():
    parts = re.findall(r"^part-([a-z0-9-]+):", (ROOT / "tests/parts.mk").read_text(), re.MULTILINE)
    assert MATRIX["part"] == parts


def test_container_engine_gets_a_file_system_that_is_no_overlay():
    (place,) = re.findall(
        r"work=\S*mktemp -d (/\S+)/", (ROOT / "tools/container_engine.sh").read_text()
    )
    assert place in WORKFLOW["jobs"]["debian"]["container"]["volumes"]


def test_workflow_tests_every_python_of_the_classifiers():
    tested = {*MATRIX["python"], *(entry["python"] for entry in MATRIX["include"])}
    assert tested == set(re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text()))


def test_workflow_can_only_read_and_leaves_no_token_for_the_tests():
    assert WORKFLOW["permissions"] == {"contents": "read"}
    assert [name for name, job in WORKFLOW["jobs"].items() if "permissions" in job] == []
    checkouts = [step for step in STEPS if step.get("uses", "").startswith("actions/checkout@")]
    assert {step["with"]["persist-credentials"] for step in checkouts} == {False}
