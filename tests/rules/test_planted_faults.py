"""The patches that plant bugs to validate the fault-injection tests still apply to the source."""

import subprocess
from pathlib import Path

import pytest

from tests.harness.security.planted import find_stale_replacements, plant_tree
from tests.search.faults.mutant_runs import load
from tests.search.faults.mutants import MUTANTS, ROOT, Mutant, plant
from tests.search.faults.nemesis import FAULTS


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_patch_for_each_planted_bug_still_applies_to_the_source(mutant: Mutant) -> None:
    """If this fails, update the planted bug's patch, and run `make faults-mutants ARGS=NAME`."""
    assert find_stale_replacements(mutant.edits) == []
    for file in {file for file, _, _ in mutant.edits}:
        text = (ROOT / file).read_text()
        for _, old, new in (edit for edit in mutant.edits if edit[0] == file):
            text = text.replace(old, new)
        compile(text, file, "exec")
    for kind in mutant.faults.split(","):
        assert any(fault.startswith(kind) for fault in FAULTS), kind


def test_saved_fault_injection_results_refer_only_to_existing_planted_bugs() -> None:
    """If this fails, record new results as docs/design/reliability.md describes."""
    assert set(load()) <= {mutant.name for mutant in MUTANTS}


def test_planting_a_bug_changes_only_the_files_listed_in_its_patch(tmp_path: Path) -> None:
    mutant = MUTANTS[0]
    plant(None, ROOT, tmp_path / "control")
    plant(mutant, tmp_path / "control", tmp_path / "mutant")
    files = [
        path.relative_to(tmp_path / "control") for path in (tmp_path / "control").rglob("*.py")
    ]
    differ = {
        str(path)
        for path in files
        if (tmp_path / "control" / path).read_bytes() != (tmp_path / "mutant" / path).read_bytes()
    }
    assert differ == {file for file, _, _ in mutant.edits}


def test_planting_a_bug_fails_if_its_patch_no_longer_fits_the_source(tmp_path: Path) -> None:
    file = "strongroom/__init__.py"
    for replacements in (
        [(file, "no such text", "")],
        [(file, '"""', "")],
        [(file, "__version__", "version"), (file, "__version__", "again")],
        [(file, "__version__", "print(undefined_name)\n__version__")],
        [("cluster/gone.py", "text", "")],
    ):
        with pytest.raises(AssertionError, match="has changed"):
            plant_tree(replacements, tmp_path)


def test_bug_planted_in_a_copy_of_the_source_takes_effect_in_every_entry_point(tmp_path: Path):
    """The patched code must be loaded even with an empty environment and from another directory."""
    planted = 'raise SystemExit("planted")\ndef main('
    edits = tuple(
        (f"{package}/cli/main.py", "def main(", planted) for package in ("cluster", "agent")
    )
    python = plant(Mutant("exits", "", edits, ""), ROOT, tmp_path)
    for command in (
        [python.with_name("strongroom")],
        [python.with_name("strongroom-agent")],
        [python, "-I", "-m", "strongroom.agent.cli.main"],
    ):
        done = subprocess.run(
            [*command, "--help"], cwd="/", env={}, capture_output=True, text=True, check=False
        )
        assert done.returncode == 1, command
        assert done.stderr == "planted\n", command
    # The harness starts the programs that `running` names.
    script = "from tests.harness.clusters.running import SCRIPTS; print(SCRIPTS)"
    scripts = subprocess.check_output([python, "-c", script], cwd=tmp_path, text=True)
    assert Path(scripts.strip()) == python.parent
