"""Tests `.ci/run` and `make test-all` with a stub Makefile."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PARTS = ["part-static", "part-quick", "part-release"]


@pytest.fixture
def run(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for folder in ("tools", "tests"):
        (tmp_path / folder).mkdir()
    shutil.copy(ROOT / "tools/test_all.sh", tmp_path / "tools")
    (tmp_path / "tests/long.mk").write_text("".join(f"{part}: ## a part\n" for part in PARTS))
    (tmp_path / "tools/install_test_packages.sh").touch(0o755)
    (tmp_path / ".gitignore").write_text("/Makefile\n/begun\n/output\n/build\n")

    def run(command, recipes):
        """Run `command` with a fake Makefile, in which `recipes` maps targets to shell commands and
        all other targets succeed.

        Return the exit code, the last line of output, and the make targets that were started.
        The whole output is in the file `output`.
        """
        (tmp_path / "begun").write_text("")
        rules = {"%": "true", **recipes}
        (tmp_path / "Makefile").write_text(
            "Makefile: ;\n"
            + "".join(f"{name}:\n\t@echo $@ >>begun; {line}\n" for name, line in rules.items())
        )
        done = subprocess.run(
            command.split(), cwd=tmp_path, env={"PATH": os.environ["PATH"]}, text=True,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, timeout=120,
        )  # fmt: skip
        begun = (tmp_path / "begun").read_text().split()
        (tmp_path / "output").write_text(done.stdout)
        return done.returncode, done.stdout.splitlines()[-1], begun

    return run


def build_summary_recipe(words):
    return f"echo '===== {words} in 61.20s (0:01:01) ====='"


def test_last_output_line_gives_the_total_number_of_tests_in_all_ci_steps(run):
    recipes = {
        "test-release": build_summary_recipe("70 passed, 3 deselected"),
        "e2e": build_summary_recipe("5 passed, 1 xfailed"),
    }
    assert run(".ci/run", recipes)[:2] == (0, "75 passed, 0 failed")


def test_closing_summary_names_each_test_that_was_run_again(run, tmp_path):
    reruns = ["RERUN tests/processes/a.py::test_one", "RERUN tests/processes/b.py::test_two[a b]"]
    recipes = {"test-release": f"echo '{reruns[0]}'", "e2e": f"echo '{reruns[1]}'"}
    assert run(".ci/run", recipes)[0] == 0
    summary = (tmp_path / "output").read_text().rpartition("s in all\n")[2]
    assert sorted(line for line in summary.splitlines() if "RERUN" in line) == reruns


def test_failed_unit_test_is_reported_before_any_slow_suite_begins(run):
    code, last, begun = run(
        ".ci/run", {"test": build_summary_recipe("2 failed, 7 passed, 1 error") + "; false"}
    )
    assert code == 2
    assert last == "7 passed, 3 failed"
    assert begun[-1] == "test"
    assert {"lint", "type"} <= set(begun)


def test_first_failure_interrupts_the_parallel_ci_jobs(run, tmp_path):
    endless = "trap 'touch $@.cleaned; exit' INT; touch $@.runs; while :; do sleep 0.1; done"
    failing = "until test -e e2e.runs -a -e test.runs; do sleep 0.1; done; false"
    lanes = f'case "$(ARGS)" in tests/servers) {endless};; tests/slow) {failing};; esac'
    code, last, begun = run(".ci/run", {"e2e": endless, "test": lanes})
    assert code == 2
    assert last == "0 passed, 1 failed"
    assert {path.stem for path in tmp_path.glob("*.cleaned")} == {"e2e", "test"}
    assert "test-package" not in begun


def test_remaining_test_suites_still_run_after_one_has_failed(run):
    recipes = {"part-static": "false", "part-release": build_summary_recipe("4 passed")}
    code, last, begun = run("tools/test_all.sh", recipes)
    assert code == 1
    assert last == "4 passed, 1 failed"
    assert begun == PARTS


def commit(checkout):
    script = "git init -q; git add -A; git -c user.name=t -c user.email=t@t.test commit -qm t"
    subprocess.run(["sh", "-ec", script], cwd=checkout, check=True)


def test_second_run_repeats_only_the_test_suites_that_have_not_passed(run, tmp_path):
    commit(tmp_path)
    recipes = {"part-static": "false", "part-quick": build_summary_recipe("4 passed")}
    run("tools/test_all.sh static quick", recipes)
    code, last, begun = run("tools/test_all.sh", {})
    assert code == 0
    assert last == "4 passed, 0 failed"
    assert begun == ["part-static", "part-release"]
    assert run("tools/test_all.sh", {}) == (0, "4 passed, 0 failed", [])
    assert run("tools/test_all.sh quick", {"part-quick": "false"})[0] == 1
    assert run("tools/test_all.sh", {})[2] == ["part-quick"]


@pytest.mark.parametrize(
    "change", ["edit", "new file", "commit", "EVENTS=one", "MINUTES=1", "edit meanwhile"]
)
def test_passed_test_suite_runs_again_if_the_source_or_its_settings_changed(run, tmp_path, change):
    commit(tmp_path)
    narrowing = f"env {change} " if "=" in change else ""
    recipes = {"part-static": "touch new"} if change == "edit meanwhile" else {}
    run(f"{narrowing}tools/test_all.sh static", recipes)
    (tmp_path / "new").unlink(missing_ok=True)
    if change in {"edit", "commit"}:
        (tmp_path / "tools/install_test_packages.sh").write_text("edited")
    if change == "commit":
        commit(tmp_path)
    if change == "new file":
        (tmp_path / "new").touch()
    assert run("tools/test_all.sh", {})[2] == PARTS


def test_selecting_a_test_suite_by_name_runs_only_that_suite(run):
    assert run("tools/test_all.sh release", {}) == (0, "0 passed, 0 failed", ["part-release"])


def test_unknown_test_suite_name_is_refused_before_any_suite_runs(run):
    code, last, begun = run("tools/test_all.sh release older", {})
    assert code == 2
    assert begun == []
    assert last.startswith("there is no part older; the parts are: static quick ")
