"""Lists the optional features and their dependencies, and deletes features from a source tree.

Folders of the same name in the manager's and the agent's package are one feature.
"""

import re
import shutil
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

FOLDERS: Final = ("cluster/features", "agent/features")
LISTS: Final = (
    "cluster/manager/features.py",
    "cluster/cli/shared/features.py",
    "agent/cli/features.py",
)
_FEATURE: Final = re.compile(r"strongroom\.(?:(?:cluster|agent)\.features\.|(?=lab\b))(\w+)")


def list_features(root: Path) -> set[str]:
    return {file.parent.name for folder in FOLDERS for file in root.glob(f"{folder}/*/*.py")}


def load_needs(root: Path) -> set[tuple[str, str]]:
    """Return a pair (A, B) for each optional feature A that may import another feature B, according
    to the import-linter rules in pyproject.toml.
    """
    linter = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]
    (contract,) = (
        contract for contract in linter["contracts"] if contract["type"] == "independence"
    )
    named = (_FEATURE.findall(line) for line in contract["ignored_imports"])
    return {(names[0], names[1]) for names in named if len(set(names)) == 2}


def include_dependents(name: str, needs: set[tuple[str, str]]) -> set[str]:
    found = {name}
    while more := {feature for feature, needed in needs if needed in found} - found:
        found |= more
    return found


def delete_features(names: Iterable[str], root: Path) -> None:
    """Delete the named features from the source tree at `root`. This removes their folders, and
    every line that mentions them in the files that register features (`LISTS`).
    """
    for name in names:
        for folder in FOLDERS:
            if (root / folder / name).exists():
                shutil.rmtree(root / folder / name)
        if name == "lab":  # its folder has only the command
            (root / "strongroom/lab").unlink()
            shutil.rmtree(root / "lab")
        for file in LISTS:
            lines = (root / file).read_text().splitlines(keepends=True)
            remaining = (line for line in lines if not re.search(rf"\b{name}\b", line))
            (root / file).write_text("".join(remaining))
