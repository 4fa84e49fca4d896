"""Builds a zipapp with the agent's commands `get`, `ls`, `exec` and `doctor`.

Usage: python -m strongroom.agent.cli.zipapp OUTPUT [PYTHON]

The zipapp is a single file that needs only Python 3.11 or later. It is meant for applications and
container images that lack the agent's dependencies. PYTHON is the interpreter's path on the target
system (default: /usr/bin/python3). The interpreter is started without the `site` module, which is
not needed.

The zipapp contains source code, and bytecode for the Python version that built it. Other Python
versions use the source code. The bytecode is not validated against the source code, because anyone
who can modify the zipapp can modify both.
"""

import py_compile
import shutil
import sys
import tempfile
import zipapp
from pathlib import Path

from strongroom.agent.cli.features import ZIPAPP_MODULES

PYTHON = "/usr/bin/python3"
"""The default interpreter in the zipapp's shebang line: Python's path on Debian.

`/usr/bin/env` is avoided, because it would search the user's PATH.
"""
_PACKAGE = Path(__file__).parents[2]
MODULES = (
    "__init__.py",
    "agent/__init__.py",
    "agent/cli/__init__.py",
    "agent/cli/exec.py",
    "agent/cli/features.py",
    "agent/cli/get.py",
    "agent/cli/ls.py",
    "agent/cli/main.py",
    "agent/cli/verbs.py",
    "agent/cli/workload.py",
    "agent/host/__init__.py",
    "agent/host/acl.py",
    "agent/host/directory_events.py",
    "agent/host/id_owners.py",
    "agent/host/linux.py",
    "agent/host/processes.py",
    "agent/mounts/__init__.py",
    "agent/mounts/proof.py",
    "agent/output.py",
    "agent/programs/__init__.py",
    "agent/programs/confinement/__init__.py",
    "agent/programs/confinement/account.py",
    "agent/programs/confinement/mount_namespace.py",
    "agent/programs/confinement/privileges.py",
    "agent/programs/confinement/seccomp.py",
    "agent/programs/final_program.py",
    "agent/programs/input_fifo.py",
    "agent/programs/launch.py",
    "agent/programs/log_keeper.py",
    "agent/programs/mount_watch.py",
    "agent/programs/notify_relay.py",
    "agent/programs/output_copy.py",
    "agent/programs/restart.py",
    "agent/programs/sandbox.py",
    "agent/programs/standard_streams.py",
    "agent/programs/starts.py",
    "agent/programs/supervision.py",
    "agent/programs/variables.py",
    "agent/workload/__init__.py",
    "agent/workload/call.py",
    "agent/workload/demands.py",
    "cluster/__init__.py",
    "cluster/host/__init__.py",
    "cluster/host/checks.py",
    "cluster/host/entry_point.py",
    "cluster/host/job_control.py",
    "cluster/host/memory.py",
    "cluster/host/platform.py",
    "cluster/host/swap.py",
    "cluster/host/system.py",
    "cluster/host/system_calls.py",
    "cluster/host/tracebacks.py",
    "cluster/protocol/__init__.py",
    "cluster/protocol/dev_paths.py",
    "cluster/protocol/dumps.py",
    "cluster/protocol/errors.py",
    "cluster/protocol/idle_formatter.py",
    "cluster/protocol/ids.py",
    "cluster/protocol/lifetimes.py",
    "cluster/protocol/parsing.py",
    "cluster/protocol/postgresql_login.py",
    "cluster/protocol/printable.py",
    "cluster/protocol/service_ids.py",
    "cluster/protocol/suggestions.py",
    "cluster/protocol/wrapping.py",
    *ZIPAPP_MODULES,
)


def build(target: Path, python: str = PYTHON) -> None:
    """Write the agent's zipapp to `target`, with the interpreter `python` in its shebang line."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for module in MODULES:
            _add(module, directory)
        (directory / "__main__.py").write_text(
            "import sys\n\nfrom strongroom.agent.cli.main import main\n\nsys.exit(main())\n"
        )
        _compile(directory, "__main__.py")
        zipapp.create_archive(directory, target, interpreter=f"{python} -IS")


def _add(module: str, directory: Path) -> None:
    copy = directory / "strongroom" / module
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(_PACKAGE / module, copy)
    _compile(directory, f"strongroom/{module}")


def _compile(directory: Path, path: str) -> None:
    """Compile the source file `directory / path` into a .pyc file next to it.

    With the .pyc files, the zipapp's commands take half as long.
    """
    py_compile.compile(
        str(directory / path),
        cfile=str((directory / path).with_suffix(".pyc")),
        dfile=path,
        doraise=True,
        invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH,
    )


if __name__ == "__main__":
    build(Path(sys.argv[1]), *sys.argv[2:3])
