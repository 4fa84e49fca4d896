"""Starts Strongroom's programs quickly, by forking a process that has imported their modules.

Imports cost a manager 1.0 s of processor time, and a command half of its time, which dominates a
short test. A forked program has its own pid, environment, streams and exit code, and can be killed.
Programs that a test starts from a shell or as a service start in the normal way.
"""

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from importlib import import_module
from multiprocessing import connection
from pathlib import Path

from strongroom.cluster.host.system_calls import create_memory_file

MAINS = {
    "strongroom": "strongroom.cluster.cli.main",
    "strongroom-agent": "strongroom.agent.cli.main",
}
MODULES = (
    "strongroom.agent.cli.join",
    "strongroom.agent.cli.main",
    "strongroom.agent.cli.run",
    "strongroom.agent.cli.verbs",
    "strongroom.agent.main",
    "strongroom.cluster.client.failures",
    "strongroom.cluster.manager.process",
    "cryptography.hazmat.backends.openssl",
    "encodings.idna",
    "pydantic.v1",
    "uvicorn.lifespan.off",
    "uvicorn.protocols.websockets.auto",
)
"""The modules to preload. They are strings, because ruff would remove unused imports."""
_READ_AT_START = ("LANG", "LC_ALL", "LD_PRELOAD", "PYTHONIOENCODING", "PYTHONUTF8", "TZ")
_context = multiprocessing.get_context("forkserver")
_PRELOAD = "tests.harness.clusters.preloaded_modules"
_context.set_forkserver_preload([_PRELOAD])
_outside_tests = threading.Event()
_process_lock = threading.Lock()
"""Prevents two threads from polling child processes at once, which could lose an exit code."""


def use_outside_tests(*modules):
    """Let a program other than pytest start commands by forking, with `modules` pre-imported."""
    _context.set_forkserver_preload([_PRELOAD, *modules])
    _outside_tests.set()


def can_run(argv, env):
    """Return whether a command can be forked from the preloaded process instead of executed.

    Benchmarks and fault-injection runs execute programs normally, as users do.
    """
    if "PYTEST_CURRENT_TEST" not in os.environ and not _outside_tests.is_set():
        return False
    program = Path(argv[0])
    ours = program.parent == Path(sys.executable).parent and program.name in MAINS
    return ours and all(env.get(name) == os.environ.get(name) for name in _READ_AT_START)


def can_start(argv, env):
    """Return whether `argv` is a manager or agent that can be forked from the preloaded process."""
    return can_run(argv, env) and argv[1] in {"manager", "run", "join"}


def run_preloaded(argv, env, directory, typed, timeout):
    """Run a command to its end; return its exit code and what it wrote to stdout and stderr.

    Its streams are files in memory. Raises subprocess.TimeoutExpired.
    """
    streams = [create_memory_file(name) for name in ("stdin", "stdout", "stderr")]
    try:
        with open(streams[0], "wb", closefd=False) as stdin:
            stdin.write(typed)
        paths = [f"/proc/{os.getpid()}/fd/{stream}" for stream in streams]
        process = PreloadedProcess(argv, env, *paths, directory=directory)
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
        return code, *(Path(path).read_bytes() for path in paths[1:])
    finally:
        for stream in streams:
            os.close(stream)


class PreloadedProcess:
    """A started program, with the part of Popen's interface that tests use."""

    def __init__(self, argv, env, stdin, stdout, stderr, directory="."):
        streams = [str(path) for path in (stdin, stdout, stderr)]
        given = (argv, dict(env), str(Path(directory).absolute()), streams)
        self._process = _context.Process(target=_run, args=given, daemon=True)
        with _process_lock:
            self._process.start()
        self.pid = self._process.pid

    @property
    def returncode(self):
        """The exit code, negative for a signal; None while it runs."""
        return self.poll()

    def poll(self):
        """Return the exit code, or None while it runs."""
        with _process_lock:
            return self._process.exitcode

    def wait(self, timeout=None):
        """Wait for the process, and return its exit code. Raises subprocess.TimeoutExpired."""
        connection.wait([self._process.sentinel], timeout)
        code = self.poll()
        if code is None:
            raise subprocess.TimeoutExpired("a preloaded program", timeout)
        return code

    def send_signal(self, number):
        """Send a signal to the process if it is still running."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self):
        """Send SIGKILL to the process if it is still running."""
        self.send_signal(signal.SIGKILL)


def _run(argv, env, directory, streams):
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    for number, path in enumerate(streams):
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT if number else os.O_RDONLY
        stream = os.open(path, flags, 0o666)
        os.dup2(stream, number)
        os.close(stream)
    sys.stdin = open(0, closefd=False)  # noqa: SIM115
    sys.argv = argv
    sys.exit(import_module(MAINS[Path(argv[0]).name]).main())
