"""A copy of the checkout with bugs planted in it, whose processes load the copy.

The copy has a virtual environment of its own that shares the checkout's dependencies. PYTHONPATH
would not do: the agent starts its helper with `python -I`, and hooks get an empty environment.
"""

import builtins
import shutil
import symtable
import sys
import sysconfig
import venv
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]
COPIED: Final = (
    "strongroom",
    "cluster",
    "agent",
    "packaging/completion",
    "lab",
    "tests",
    "pyproject.toml",
)
PROGRAMS: Final = ("strongroom", "strongroom-agent")

Replacement = tuple[str, str, str]
"""An edit that plants a bug: (file path, old text that occurs exactly once, new text)."""


def find_stale_replacements(replacements: Iterable[Replacement], source: Path = ROOT) -> list[str]:
    """Try the text replacements in memory, in order; return the files where one fails to apply."""
    texts: dict[str, str] = {}
    stale = []
    for file, old, new in replacements:
        if file not in texts:
            texts[file] = (source / file).read_text() if (source / file).exists() else ""
        if texts[file].count(old) != 1 or old == new:
            stale.append(file)
        texts[file] = texts[file].replace(old, new)
    return stale or [
        file for file, text in texts.items() if file.endswith(".py") and _find_undefined_names(text)
    ]


def _find_undefined_names(source: str) -> set[str]:
    """Return the global names that `source` uses but never defines.

    A deliberately planted bug must add none, or tests would fail merely with a NameError.
    """
    tables = [module := symtable.symtable(source, "planted", "exec")]
    for table in tables:
        tables += table.get_children()
    used = {name.get_name() for table in tables for name in table.get_symbols() if name.is_global()}
    defined = {name.get_name() for name in module.get_symbols() if name.is_local()}
    return used - defined - {"__file__", "__conditional_annotations__", *vars(builtins)}


def plant_tree(replacements: Iterable[Replacement], place: Path, source: Path = ROOT) -> Path:
    """Copy `source` to `place` and apply the replacements; return the copy's Python interpreter.

    Run the interpreter with `cwd=place`. Like `strongroom` and `strongroom-agent` beside it, it
    imports the copy, and so do their child processes.
    """
    replacements = list(replacements)
    stale = find_stale_replacements(replacements, source)
    assert not stale, f"{', '.join(stale)} has changed; plant the bug again"
    place.mkdir(parents=True, exist_ok=True)
    place.chmod(0o755)  # hooks and services run as other users
    for name in COPIED:
        if (source / name).is_dir():
            unfinished = shutil.ignore_patterns("*.pyc.*")  # another process may rename them
            shutil.copytree(source / name, place / name, symlinks=True, ignore=unfinished)
        else:
            shutil.copy2(source / name, place / name)
    (place / ".tools").symlink_to(ROOT / ".tools")
    for file, old, new in replacements:
        path = place / file
        path.write_text(path.read_text().replace(old, new))
        for bytecode in path.parent.glob(f"__pycache__/{path.stem}.*"):
            bytecode.unlink()
    return _create_environment(place)


def _create_environment(place: Path) -> Path:
    environment = place / ".venv"
    venv.create(environment, symlinks=True)
    python = environment / "bin/python"
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))
    # Python does not read the .pth files of a directory that a .pth file names, so the one that
    # leads to the checkout has no effect here.
    dependencies = [entry for entry in sys.path if entry.endswith("-packages")]
    (packages / "planted.pth").write_text("\n".join([str(place), *dependencies]) + "\n")
    for name in PROGRAMS:
        _, body = Path(sys.executable).with_name(name).read_text().split("\n", 1)
        program = python.with_name(name)
        program.write_text(f"#!{python}\n{body}")
        program.chmod(0o755)
    return python
