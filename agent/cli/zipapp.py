"""Builds a zipapp with the commands that need only Python: `get`, `ls`, `exec` and `doctor`.

The result is one file for applications and images without the agent's dependencies. It runs with
Python 3.11 or later:  python -m strongroom.agent.cli.zipapp OUTPUT [PYTHON]

PYTHON is the interpreter's path in the image, if it is not /usr/bin/python3. It starts without
`site`, which is not needed. The archive contains source and the bytecode of the Python that builds
it; other minor versions use the source. The bytecode is not checked against the source, because
anyone who can change one can change both.
"""

import py_compile
import shutil
import sys
import tempfile
import zipapp
from pathlib import Path

from strongroom.agent.cli.features import ZIPAPP_MODULES

PYTHON = "/usr/bin/python3"
"""The default interpreter, as on Debian. `env` is avoided: it would search the caller's PATH."""
_PACKAGE = Path(__file__).parents[2]
MODULES = (
    "__init__.py",
    "agent/__init__.py",
    "agent/acl.py",
    "agent/cli/__init__.py",
    "agent/cli/exec.py",
    "agent/cli/features.py",
    "agent/cli/get.py",
    "agent/cli/ls.py",
    "agent/cli/main.py",
    "agent/output.py",
    "agent/cli/verbs.py",
    "agent/cli/workload.py",
    "agent/linux.py",
    "agent/mounts/__init__.py",
    "agent/mounts/proof.py",
    "agent/programs/__init__.py",
    "agent/programs/account.py",
    "agent/programs/directory_events.py",
    "agent/programs/final_program.py",
    "agent/programs/id_owners.py",
    "agent/programs/input_fifo.py",
    "agent/programs/launch.py",
    "agent/programs/log_keeper.py",
    "agent/programs/mount_namespace.py",
    "agent/programs/mount_watch.py",
    "agent/programs/notify_relay.py",
    "agent/programs/output_copy.py",
    "agent/programs/privileges.py",
    "agent/programs/processes.py",
    "agent/programs/sandbox.py",
    "agent/programs/restart.py",
    "agent/programs/seccomp.py",
    "agent/programs/starts.py",
    "agent/programs/standard_streams.py",
    "agent/programs/supervision.py",
    "agent/programs/variables.py",
    "agent/workload/__init__.py",
    "agent/workload/call.py",
    "agent/workload/demands.py",
    "cluster/__init__.py",
    "cluster/host/__init__.py",
    "cluster/host/checks.py",
    "cluster/host/job_control.py",
    "cluster/host/memory.py",
    "cluster/host/platform.py",
    "cluster/host/system.py",
    "cluster/host/system_calls.py",
    "cluster/host/tracebacks.py",
    "cluster/protocol/__init__.py",
    "cluster/protocol/dev_paths.py",
    "cluster/protocol/errors.py",
    "cluster/protocol/ids.py",
    "cluster/protocol/lifetimes.py",
    "cluster/protocol/parsing.py",
    "cluster/protocol/postgresql_login.py",
    "cluster/protocol/printable.py",
    "cluster/protocol/service_ids.py",
    "cluster/protocol/suggestions.py",
    *ZIPAPP_MODULES,
)


def build(target: Path, python: str = PYTHON) -> None:
    """Write the archive to `target`. `python`: the interpreter's path where it will run."""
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
    """Add bytecode next to the source: without it, a command takes twice as long."""
    py_compile.compile(
        str(directory / path),
        cfile=str((directory / path).with_suffix(".pyc")),
        dfile=path,
        doraise=True,
        invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH,
    )


if __name__ == "__main__":
    build(Path(sys.argv[1]), *sys.argv[2:3])
