"""Tests that a Git clone on Windows keeps the committed line endings.

`make test-containers` covers building from an older clone, which has CRLF.
"""

import shutil
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
SAMPLES = (
    "Makefile",
    "packaging/small-cluster/small-cluster",
    "lab/compose/when_ready.sh",
    "tests/vectors/backup_v1.bin",
)


def test_git_checkout_with_autocrlf_keeps_the_committed_line_endings(tmp_path: Path) -> None:
    for name in (".gitattributes", *SAMPLES):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPOSITORY / name, tmp_path / name)
    for words in (["init"], ["add", "."], ["checkout-index", "--all", "--prefix=clone/"]):
        git = ["git", "-c", "core.autocrlf=true", *words]
        subprocess.run(git, cwd=tmp_path, capture_output=True, check=True)
    for name in SAMPLES:
        assert (tmp_path / "clone" / name).read_bytes() == (REPOSITORY / name).read_bytes(), name
