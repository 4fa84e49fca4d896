"""The commands start fast, because `--help` and `get` import no heavy modules.

The agent commands that applications run need only the standard library of Python 3.11.
"""

import ast
import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from strongroom.agent.cli import zipapp
from strongroom.agent.workload.server import Access, LocalServer
from strongroom.cluster.protocol.secret_bytes import SecretBytes

HEAVY = {
    "asyncio",
    "cryptography",
    "fastapi",
    "grpc",
    "msgspec",
    "pydantic",
    "ssl",
    "structlog",
    "uvicorn",
    "websockets",
}

PROBE = """
import importlib, json, sys
sys.argv = [sys.argv[1], "--help"]
main = importlib.import_module(MODULE).main
try:
    status = main()
except SystemExit as exit:
    status = exit.code
assert not status, status
print("\\n" + json.dumps(sorted(sys.modules)))
"""


def modules_loaded_by_help(module: str) -> set[str]:
    """Return the top-level names in sys.modules after `--help` ran in a fresh interpreter."""
    result = subprocess.run(
        [sys.executable, "-c", PROBE.replace("MODULE", repr(module)), module],
        capture_output=True,
        text=True,
        check=True,
    )
    return {name.partition(".")[0] for name in json.loads(result.stdout.splitlines()[-1])}


@pytest.mark.parametrize("module", ["strongroom.cluster.cli.main", "strongroom.agent.cli.main"])
def test_help_flag_imports_no_slow_modules(module: str) -> None:
    loaded = modules_loaded_by_help(module)
    assert "argparse" in loaded, "the probe saw no command line"
    assert loaded & HEAVY == set()


WORKLOAD_VERBS = (
    "cli.main",
    "cli.verbs",
    "cli.get",
    "cli.ls",
    "cli.exec",
    "features.doctor.command",
)


@pytest.mark.parametrize("verb", WORKLOAD_VERBS)
def test_agent_command_run_by_applications_needs_only_the_standard_library(root: Path, verb: str):
    """Python runs with `-I -S`, so importing anything outside the standard library fails."""
    source = f"import sys; sys.path.insert(0, {str(root)!r}); import strongroom.agent.{verb}"
    result = subprocess.run(
        [sys.executable, "-I", "-S", "-c", source], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


def test_every_module_of_the_zipapp_loads_on_an_applications_older_python(root: Path) -> None:
    """The parser finds newer syntax. An annotation that names something undefined fails only before
    Python 3.14, so that needs a system with an older one, as the gate's Debian 12 is.
    """
    for module in zipapp.MODULES:
        ast.parse((root / "strongroom" / module).read_text(), module, feature_version=(3, 11))
    names = ", ".join(f"strongroom.{name[:-3].replace('/', '.')}" for name in zipapp.MODULES)
    source = f"import sys; sys.path.insert(0, {str(root)!r}); import {names}"
    subprocess.run(["/usr/bin/python3", "-IBS", "-c", source], check=True)


NEVER_FOR_GET = {
    "argparse",
    "collections",
    "contextlib",
    "enum",
    "json",
    "pathlib",
    "re",
    "socket",
    "typing",
}
"""Modules that `get` must avoid, because importing any of them takes longer than its request."""

GET = """
import os, sys
from strongroom.agent.cli.main import main
os._exit = lambda code: None
code = main()
print("\\n\\n" + " ".join(sys.modules))
sys.exit(code)
"""


@pytest.mark.parametrize(
    "words", [["get", "db"], ["get", "-n", "db"], ["get", "--newline", "db"]], ids=" ".join
)
async def test_agent_get_command_without_flags_imports_no_slow_modules(
    root: Path, tmp_path: Path, words: list[str]
) -> None:
    """As a positive control, the test also runs `get --newline`, which imports a slow module."""
    path = tmp_path / "s"
    access = Access(os.getuid(), os.getgid(), 0o600, None)
    server = LocalServer(path, access, lambda _request: SecretBytes(b"value"))
    await server.start()
    try:
        code = f"import sys; sys.path.insert(0, {str(root)!r})" + GET
        found = await asyncio.create_subprocess_exec(
            sys.executable, "-ISc", code, *words, "--socket", str(path), stdout=subprocess.PIPE
        )
        printed, _ = await found.communicate()
    finally:
        await server.close()
    assert found.returncode == 0
    assert printed[:5] == b"value"
    loaded = set(printed.decode().rpartition("\n\n")[2].split()) & NEVER_FOR_GET
    assert (loaded == set()) == ("--newline" not in words)
