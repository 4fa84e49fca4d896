"""No file holds a key, a token, a machine's path or unfinished work; generated docs are current."""

import subprocess
import sys
from pathlib import Path

import pytest

CHECK = Path("tools") / "check_files.py"


def run_file_check(root: Path, where: Path, *names: str) -> subprocess.CompletedProcess[str]:
    """Run tools/check_files.py in the directory `where`, on the named files or else on all."""
    return subprocess.run(
        [sys.executable, root / CHECK, *names],
        cwd=where,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.usefixtures("git_clone")
def test_all_files_tracked_by_git_pass_the_check_files_script(root: Path) -> None:
    result = run_file_check(root, root)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("-----BEGIN PRIVATE " + "KEY-----\n" + "MIGHAgEAMBMGByqGSM49\n", "a private key"),
        ("-----BEGIN EC PRIVATE " + "KEY-----\n" + "MIGHAgEAMBMGByqGSM49\n", "a private key"),
        ("SRTKN-1-" + "a" * 52 + "-" + "b" * 26 + "-" + "c" * 52 + "\n", "a join token"),
        ("index = https://pypi." + "org/simple\n", "registry"),
        ("cd /home/" + "someone/strongroom\n", "machine"),
        ("# TO" + "DO: later\n", "unfinished"),
        ("<<<<<<" + "< ours\n", "merge conflict"),
        ("no end", "newline"),
        ("space \n", "trailing space"),
        ("return\r\n", "carriage"),
    ],
)
def test_check_files_script_reports_an_offending_file_and_the_rule_that_it_breaks(
    root: Path, tmp_path: Path, text: str, problem: str
) -> None:
    (tmp_path / "bad.txt").write_bytes(text.encode())
    (tmp_path / "good.txt").write_text("a line\n")
    result = run_file_check(root, tmp_path, "good.txt", "bad.txt")
    assert result.returncode == 1
    assert "bad.txt" in result.stdout
    assert problem in result.stdout
    assert "good.txt" not in result.stdout


def test_file_check_reports_module_over_900_lines(root: Path, tmp_path: Path) -> None:
    (tmp_path / "cluster").mkdir()
    (tmp_path / "cluster" / "long.py").write_text("pass\n" * 901)
    assert (
        "split it by what it is about" in run_file_check(root, tmp_path, "cluster/long.py").stdout
    )
