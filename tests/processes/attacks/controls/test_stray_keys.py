"""A key file that was left in the checkout does not end up in the wheel."""

import re
import shutil
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from tests.harness.security.stray_keys import CANARY, plant_keys

CHECKOUT = Path(__file__).resolve().parents[4]


def find_keys_in_wheel(tree: Path) -> list[str]:
    (built,) = WheelBuilder(str(tree)).build(directory=str(tree.parent), versions=["standard"])
    with zipfile.ZipFile(built) as wheel:
        assert "strongroom/cluster/host/system.py" in wheel.namelist()
        return [name for name in wheel.namelist() if CANARY in wheel.read(name)]


@pytest.mark.threat("T-127")
@pytest.mark.control("T-127", without="./pyproject.toml")
def test_wheel_excludes_key_files_left_in_checkout(tmp_path):
    tree = tmp_path / "tree"
    for name in (
        "pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE", "strongroom/__init__.py",
        "cluster/host/system.py",
    ):  # fmt: skip
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / name, tree / name)
    plant_keys(tree)
    assert find_keys_in_wheel(tree) == []

    settings = tree / "pyproject.toml"
    allow_list = re.compile(r'^exclude = \[\n    "\*",.*?^\]\n', re.MULTILINE | re.DOTALL)
    settings.write_text(allow_list.sub("", settings.read_text()))
    assert "strongroom/cluster/unlock.key" in find_keys_in_wheel(tree)
