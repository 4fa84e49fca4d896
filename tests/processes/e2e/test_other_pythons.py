"""Run the commands on Pythons that lack system calls or modules, and on a simulated macOS."""

import errno
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    empty_cluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.system_calls import fake_results
from tests.processes.e2e.reading_service import Service

ROOT = Path(__file__).parents[3]
CONDA_PYTHON = ROOT / ".tools/conda-python/bin/python"
MEMFD_CREATE = {"x86_64": 319, "aarch64": 279}[os.uname().machine]
MAINS = {"strongroom": "cluster", "strongroom-agent": "agent"}
WITHOUT_WRAPPERS = """
import os, signal
for module, name in (os, "memfd_create"), (os, "pidfd_open"), (signal, "pidfd_send_signal"):
    vars(module).pop(name, None)
"""


def write_programs(directory, python=sys.executable, prelude=""):
    """Write `strongroom` and `strongroom-agent` launchers that use `python` and run `prelude`
    first.
    """
    directory.mkdir()
    for name, package in MAINS.items():
        (directory / name).write_text(
            f"#!{python}\nimport sys\n"
            f"sys.path[1:1] = {[str(ROOT), sysconfig.get_path('purelib')]}\n{prelude}\n"
            f"from strongroom.{package}.cli.main import main\nsys.exit(main())\n"
        )
        (directory / name).chmod(0o755)
    return directory


@pytest.mark.needs_root
@pytest.mark.parametrize("kind", ["conda", "without wrappers"])
def test_secrets_and_reload_signals_are_delivered_even_if_python_lacks_syscall_wrappers(
    tmp_path, kind
):
    if kind == "conda":
        if not CONDA_PYTHON.exists():
            pytest.skip("no Python of conda-forge; `make test-tools` installs it with micromamba")
        programs = write_programs(tmp_path / "bin", CONDA_PYTHON)
    else:
        programs = write_programs(tmp_path / "bin", prelude=WITHOUT_WRAPPERS)
    shell = CommandLine(tmp_path / "home")

    def run(program, *words, stdin=b""):
        done = shell.run_program(str(programs / program), *words, stdin=stdin)
        assert done.code == 0, done
        return done.stdout

    with empty_cluster("etcd") as cluster:
        manager = cluster.add_manager()
        manager.stop()
        manager.argv[0] = str(programs / "strongroom")
        manager.start()
        admin_socket = f"--admin-socket={manager.admin_socket}"
        run("strongroom", "init", "--engine=etcd", "--unlock-key-file=key", admin_socket)
        token = run("strongroom", "token", "create", "--role=worker", "-q").encode()
        agent = AgentProcess("n1", cluster.base / "n1", cluster.env)
        agent.argv[0] = str(programs / "strongroom-agent")
        cluster.agents.append(agent)
        joining = (f"--manager={manager.join}", f"--data-dir={agent.data_dir}", "--name=n1")
        run("strongroom-agent", "join", *joining, stdin=token)
        agent.start()
        run("strongroom", "secret", "create", "db", stdin=b"first")
        run("strongroom", "service", "create", "red", "--secret=db", "--on-change-signal=HUP")
        service = Service(cluster, agent, "red", "db")
        service.start()
        try:
            wait_until(lambda: service.values() == ["first"], "the program reads its secret")
            run("strongroom", "secret", "rotate", "db", stdin=b"second")
            wait_until(lambda: service.lines()[-1][2:] == ["1", "second"], "it got one SIGHUP")
        finally:
            service.stop()
        assert "Traceback" not in service.text() + agent.text() + manager.text()
        assert "Error at " not in service.text() + agent.text()


def run_without_memfd(*argv, stdin=""):
    return subprocess.run(
        argv, input=stdin, capture_output=True, text=True, check=False, timeout=120,
        preexec_fn=lambda: fake_results({MEMFD_CREATE: errno.ENOSYS}),
    )  # fmt: skip


def test_join_fails_on_a_kernel_without_memfd_before_using_up_the_token(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with running_cluster() as cluster:
        address = cluster.managers[0].join
        token = cluster.ok("POST", "/v1/tokens", {"role": "worker", "uses": 1})["token"]
        refused = run_without_memfd(
            SCRIPTS / "strongroom-agent", "join", f"--manager={address}",
            f"--data-dir={tmp_path}/node", stdin=token,
        )  # fmt: skip
        assert refused.returncode == 1
        assert "cannot call memfd_create" in refused.stderr
        AgentProcess("n1", cluster.base / "n1", cluster.env).join(token, [address])
        assert [node["name"] for node in cluster.ok("GET", "/v1/nodes?role=worker")["nodes"]] == [
            "n1"
        ]


def test_manager_without_memfd_does_not_start(tmp_path):
    refused = run_without_memfd(
        SCRIPTS / "strongroom", "manager", "run", "--name=m1", "--advertise=127.0.0.1",
        f"--data-dir={tmp_path}/data", f"--run-dir={tmp_path}/run",
    )  # fmt: skip
    assert refused.returncode == 1
    assert "cannot call memfd_create" in refused.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("module", "command", "library"),
    [
        ("_sqlite3", "strongroom manager run --name=m1 --advertise=127.0.0.1", "SQLite"),
        ("_ssl", "strongroom secret ls", "OpenSSL"),
        ("_ctypes", "strongroom-agent join --manager=127.0.0.1:1", "libffi"),
    ],
)
def test_error_names_the_library_that_python_was_built_without(tmp_path, module, command, library):
    programs = write_programs(tmp_path / "bin", prelude=f"sys.modules[{module!r}] = None")
    done = CommandLine(tmp_path / "home").run_program(*f"{programs}/{command}".split())
    assert done.code == 1
    assert f"was built without {library}" in done.stderr
    assert len(done.stderr.splitlines()) == 1


@pytest.fixture(scope="module")
def on_macos(tmp_path_factory):
    """Return a function that runs a command on a Python that imitates macOS."""
    place = tmp_path_factory.mktemp("macos")
    prelude = f"{WITHOUT_WRAPPERS}\nsys.platform = 'darwin'\ndel os.O_PATH, os.O_TMPFILE"
    programs, shell = write_programs(place / "bin", prelude=prelude), CommandLine(place / "home")
    return lambda command: shell.run_program(*f"{programs}/{command}".split())


@pytest.mark.parametrize(
    "command",
    [
        "strongroom dev",
        "strongroom lab",
        "strongroom operator enrol --manager 127.0.0.1:1",
        "strongroom-agent run",
        "strongroom-agent get db",
    ],
)
def test_command_run_on_macos_suggests_the_lab_container_image(on_macos, command):
    done = on_macos(command)
    assert done.code == 1
    assert done.stdout == ""
    assert "runs only on Linux" in done.stderr
    assert "lab image" in done.stderr


@pytest.mark.parametrize("program", MAINS)
def test_version_is_printed_on_macos(on_macos, program):
    assert on_macos(f"{program} --version").stdout.startswith(f"{program} ")
