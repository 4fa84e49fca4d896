"""Copies the running installation to /opt/strongroom, where only root can change it.

The copy is a virtual environment with the files that pip recorded for Strongroom and its
dependencies. Other packages in the user's environment are not copied. No network is needed.
"""

import filecmp
import os
import re
import shutil
import sys
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final

import strongroom
from strongroom.cluster.features.setup import machine
from strongroom.cluster.protocol.errors import Conflict

PREFIX: Final = Path("/opt/strongroom")
COMMANDS: Final = ("strongroom", "strongroom-agent")
_STAGED: Final = Path("/opt/.strongroom.new")
_REPLACED: Final = Path("/opt/.strongroom.old")
_MARKER: Final = "copied-by-setup"
"""The name of the file that marks /opt/strongroom as created by `strongroom setup`.

The file contains the installed version. Setup replaces the directory only if this file exists.
"""
_PYTHON: Final = f"python{sys.version_info.major}.{sys.version_info.minor}"
_PACKAGES: Final = Path("lib", _PYTHON, "site-packages")
_PACKAGING: Final = Path("share/strongroom/packaging")
CHECKING_LAUNCHER: Final = f"""\
#!/bin/bash -p
# A shell script, so that it can explain a missing Python. With -p, bash runs none of your files.
if ! test -x {PREFIX}/bin/python; then
    echo "strongroom: error: the Python of {PREFIX} was removed; install Strongroom again:" \\
        "{PREFIX}/share/doc/strongroom/docs/how-to/upgrade.md#after-a-new-python" >&2
    exit 127
fi
exec {PREFIX}/bin/python -I {PREFIX}/bin/strongroom "$@"
""".encode()


class Installation:
    """The installation that this command runs from."""

    def __init__(self) -> None:
        self._files = _list_files()
        if _PACKAGES / "strongroom/__init__.py" not in self._files:
            raise Conflict(
                "setup needs an installed package, not a checkout; run `python3 -m venv "
                "~/strongroom-venv && ~/strongroom-venv/bin/pip install .`, then "
                "`sudo ~/strongroom-venv/bin/strongroom setup`"
            )

    def read_packaged(self, name: str) -> bytes:
        """Return the content of an installed file from the project's `packaging` directory."""
        return self._files[_PACKAGING / name].read_bytes()

    def is_linked_from(self, path: Path) -> bool:
        """Return whether a path is a symbolic link to a command of this installation."""
        return path.is_symlink() and path.resolve().parent == Path(sys.prefix, "bin").resolve()

    def needs_copy(self) -> bool:
        """Return whether /opt/strongroom is missing or differs from this installation.

        Raises Conflict if /opt/strongroom must not be replaced, for example because it is newer.
        """
        machine.require_only_root_writes(PREFIX, with_content=True)
        if not PREFIX.exists():
            return True
        if Path(sys.prefix).resolve() == PREFIX.resolve():
            for directory in sys.path:  # a .pth file can add any
                machine.require_only_root_writes(Path(directory))
            return False
        if not (PREFIX / _MARKER).exists():
            raise Conflict(
                f"{PREFIX} was not installed by setup; upgrade it with its own pip and run "
                f"`sudo {PREFIX}/bin/strongroom setup`, or move it away"
            )
        installed = (PREFIX / _MARKER).read_text().strip()
        if _numbers(installed) > _numbers(strongroom.__version__):
            raise Conflict(
                f"{PREFIX} has the newer release {installed}; run `sudo strongroom setup`"
            )
        return not (PREFIX / "bin/python").exists() or not all(
            (PREFIX / target).exists() and filecmp.cmp(source, PREFIX / target)
            for target, source in self._files.items()
            if target.suffix != ".pyc"
        )

    def copy(self, python: Path) -> None:
        """Copy this installation to /opt/strongroom.

        The copy is a virtual environment, created with the interpreter at `python`. It is built and
        tested in a staging directory before it replaces any earlier copy.
        """
        for leftover in (_STAGED, _REPLACED):
            shutil.rmtree(leftover, ignore_errors=True)
        machine.run(python, "-I", "-m", "venv", "--without-pip", _STAGED)
        for script in _STAGED.glob("bin/[Aa]ctivate*"):  # they name the staging directory
            script.unlink()
        for target, source in self._files.items():
            _copy_file(source, _STAGED / target)
        for name in COMMANDS:
            (_STAGED / "bin" / name).write_bytes(self.read_packaged(f"bin/{name}"))
            (_STAGED / "bin" / name).chmod(0o755)
        # The manager cannot write bytecode, and some installers leave none.
        with suppress(Conflict):  # a dependency may have a module for another Python
            machine.run(_STAGED / "bin/python", "-I", "-m", "compileall", "-q", _STAGED / _PACKAGES)
        machine.run(_STAGED / "bin/python", "-I", "-m", "strongroom", "--version")
        (_STAGED / _MARKER).write_text(f"{strongroom.__version__}\n")
        if not (PREFIX / _PACKAGES).exists():
            # Programs that run on the earlier Python look for their modules in its directory.
            for earlier in PREFIX.glob("lib/python3.*"):
                shutil.copytree(earlier, _STAGED / "lib" / earlier.name, copy_function=os.link)
        machine.run("sync", "--file-system", _STAGED)
        if PREFIX.exists():
            PREFIX.rename(_REPLACED)
        _STAGED.rename(PREFIX)
        shutil.rmtree(_REPLACED, ignore_errors=True)


def find_python() -> Path:
    """Return a Python interpreter for the systemd units. Raises Conflict if none is suitable.

    The interpreter must have the same minor version as the running Python. Only root may be able to
    change it. It must not be in a home directory, because systemd hides those from the manager.
    """
    for python in (Path(sys.executable).resolve(), Path("/usr/bin", _PYTHON)):
        # The manager's unit has ProtectHome.
        if not python.exists() or python.parts[1] in {"root", "home"}:
            continue
        parts = (python, *python.parents[1].glob(f"lib*/{_PYTHON}"))
        if not any(machine.find_writable_by_others(part, with_content=True) for part in parts):
            return python
    raise Conflict(
        f"the units need a {_PYTHON} that only root can change, outside home directories; install "
        "Strongroom with such a Python, and run setup from there: docs/how-to/install.md#get-python"
    )


def _list_files() -> dict[Path, Path]:
    """Return the installed files of Strongroom and its dependencies.

    The result maps each destination, relative to /opt/strongroom, to the source path.
    """
    files: dict[Path, Path] = {}
    names = ["strongroom"]
    for name in names:  # grows by the dependencies
        try:
            distribution = metadata.distribution(name)
        except metadata.PackageNotFoundError:
            continue  # for another platform or Python
        for requirement in distribution.requires or ():
            needed = re.split(r"[^\w.-]", requirement)[0]
            if needed not in names and not re.search(r"\bextra\s*==", requirement):
                names.append(needed)
        for file in distribution.files or ():
            source = Path(file.locate())
            if file.suffix == ".pyc" and not source.exists():
                continue
            if ".." not in file.parts:
                files[_PACKAGES / file] = source
            elif (target := Path(*(p for p in file.parts if p != ".."))).parts[0] == "share":
                files[target] = source
    return files


def _copy_file(source: Path, target: Path) -> None:
    """Copy a file's content and times, but never its owner or ACL.

    Preserving the modification time keeps cached bytecode valid.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
    status = source.stat()
    target.chmod(0o755 if status.st_mode & 0o100 else 0o644)
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]
