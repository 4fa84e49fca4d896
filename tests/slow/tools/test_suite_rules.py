"""Skipped tests fail in CI, no breach is retried, SEED replays a run, and headlines are printed."""

import contextlib
import os
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.harness.clusters.preloaded import MODULES
from tests.harness.network import ports

SKIPS = {
    "call": "import pytest\ndef test_it() -> None:\n    pytest.skip('no zsh; get it')\n",
    "mark": "import pytest\n@pytest.mark.skip('needs root')\ndef test_it() -> None: ...\n",
    "module": "import pytest\npytest.skip('why', allow_module_level=True)\n",
}
OTHERS = {
    "expected": (
        "import pytest\n@pytest.mark.xfail(reason='why')\n"
        "def test_it() -> None:\n    assert False\n"
    ),
    "draw": (
        "def test_it(entropy) -> None:\n"
        "    print('drew', entropy.token(8).hex(), entropy.uniform(0, 1))\n"
    ),
}


def run_pytest(root: Path, directory: Path, **environment: str) -> tuple[int, str]:
    """Write sample test files into `directory`, and run pytest on them with this repository's
    conftest.py. Return pytest's exit code and output.
    """
    for name, source in {**SKIPS, **OTHERS}.items():
        (directory / f"test_{name}.py").write_text(source)
    ours = {"CI", "SEED", "PYTEST_ADDOPTS"}
    inherited = {name: value for name, value in os.environ.items() if name not in ours}
    result = subprocess.run(
        [
            sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "no:cacheprovider",
            "-rA", "--continue-on-collection-errors", ".",
        ],
        cwd=directory,
        env=inherited | {"PYTHONPATH": str(root)} | environment,
        capture_output=True,
        text=True,
        check=False,
    )  # fmt: skip
    return result.returncode, result.stdout


@pytest.fixture(scope="module")
def local_run(root: Path, tmp_path_factory: pytest.TempPathFactory) -> tuple[int, str]:
    return run_pytest(root, tmp_path_factory.mktemp("person"), SEED="7")


@pytest.fixture(scope="module")
def in_ci(root: Path, tmp_path_factory: pytest.TempPathFactory) -> tuple[int, str]:
    return run_pytest(root, tmp_path_factory.mktemp("ci"), SEED="7", CI="true")


def find_outcomes(output: str, name: str) -> set[str]:
    """Return the outcomes, such as SKIPPED, that pytest's summary lists for a sample test file."""
    return set(re.findall(rf"^([A-Z]+)(?: \[1\])? test_{name}\.py\b", output, re.MULTILINE))


@pytest.mark.parametrize("kind", SKIPS)
def test_skipped_test_passes_locally_and_fails_in_ci(
    local_run: tuple[int, str], in_ci: tuple[int, str], kind: str
) -> None:
    code, output = local_run
    assert code == pytest.ExitCode.OK, output
    assert find_outcomes(output, kind) == {"SKIPPED"}, output
    code, output = in_ci
    assert code == pytest.ExitCode.TESTS_FAILED, output
    assert find_outcomes(output, kind) in ({"FAILED"}, {"ERROR"}), output
    assert output.count("skipped in CI, where skips fail") >= len(SKIPS)


def test_xfail_is_not_treated_as_a_skip_in_ci(in_ci: tuple[int, str]) -> None:
    assert find_outcomes(in_ci[1], "expected") == {"XFAIL"}, in_ci[1]


def test_last_output_line_lists_the_missing_prerequisites_of_skipped_tests(
    local_run: tuple[int, str],
):
    last = local_run[1].splitlines()[-1]
    assert last.startswith("3 skipped: tests of mounts and isolation need root's right to mount (")
    assert ("(run with sudo)" in last) == (os.geteuid() != 0)
    assert last.endswith(
        "; why; missing zsh; "
        "to install on Debian, run: sudo tools/install_test_packages.sh && make test-tools"
    )


def test_same_seed_gives_the_same_random_values(
    root: Path, tmp_path: Path, local_run: tuple[int, str], in_ci: tuple[int, str]
) -> None:
    first, again, other = (
        [line for line in output.splitlines() if line.startswith("drew")]
        for _, output in (local_run, in_ci, run_pytest(root, tmp_path, SEED="8"))
    )
    assert len(first) == 1
    assert first == again != other


def test_parallel_pytest_workers_use_the_printed_random_seed(root: Path, tmp_path: Path) -> None:
    (tmp_path / "test_seed.py").write_text("def test_it(seed):\n    print('used', seed)\n")
    _, output = run_pytest(root, tmp_path, PYTEST_ADDOPTS="-n 1")
    (printed,) = re.findall(r"^SEED=(\d+)", output, re.MULTILINE)
    assert f"used {printed}\n" in output


def test_failed_test_prints_its_random_seed(in_ci: tuple[int, str]) -> None:
    assert "replay with SEED=7" in in_ci[1]


FAILS_ONCE = "runs = []\ndef test_it():\n    runs.append(1)\n    assert len(runs) > 1\n"


def run_as_in_ci(root: Path, directory: Path, sources: dict[str, str]) -> str:
    """Run sample test files, given by their paths below `tests`, with CI's options for reruns."""
    (options,) = re.findall(r'reruns="(.*)"', (root / ".ci/steps.sh").read_text())
    for name, source in sources.items():
        (directory / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / "tests" / name).write_text(source)
    return subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "-p", "tests.conftest", "-rA", "."],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(root), "PYTEST_ADDOPTS": options},
        capture_output=True,
        text=True,
        check=False,
    ).stdout


def test_ci_retries_a_failed_test_only_if_it_uses_real_processes(root: Path, tmp_path: Path):
    """Tests with real processes can fail through bad timing, but retrying a deterministic test
    would hide a bug. The main job is not retried either, because it searches for leaks.
    """
    repeatable = ("unit", "property", "simulated", "rules", "vectors", "slow", "servers", "search")
    expected = dict.fromkeys((*repeatable, "main_job"), "FAILED") | {"processes": "PASSED"}
    sources = {f"{suite}/test_{suite}.py": FAILS_ONCE for suite in expected}
    output = run_as_in_ci(root, tmp_path, sources)
    found = re.findall(r"^(PASSED|FAILED) tests/(\w+)/", output, re.MULTILINE)
    assert {suite: outcome for outcome, suite in found} == expected, output
    # The gate's summary repeats these lines.
    reruns = re.findall(r"^RERUN (.*)", output, re.MULTILINE)
    assert reruns == ["tests/processes/test_processes.py::test_it"]


def test_ci_never_retries_a_security_test(root: Path, tmp_path: Path):
    sources = {
        f"processes/test_{mark}.py": f"import pytest\npytestmark = pytest.mark.{mark}\n{FAILS_ONCE}"
        for mark in ("threat", "control")
    }
    output = run_as_in_ci(root, tmp_path, sources)
    found = re.findall(r"^(PASSED|FAILED|RERUN) tests/", output, re.MULTILINE)
    assert found == ["FAILED", "FAILED"], output


@pytest.mark.parametrize("options", ["", "-n 1"])
def test_headline_is_printed_as_ok_only_if_its_test_passes(root: Path, tmp_path: Path, options):
    (tmp_path / "test_claims.py").write_text(
        "import pytest\npytestmark = pytest.mark.headline\n"
        "@pytest.mark.parametrize('engine', ['etcd'])\ndef test_this_holds(engine): ...\n"
        "def test_this_fails(): assert False\n"
        "def test_this_is_skipped(): pytest.skip('needs root; use sudo')\n"
    )
    _, output = run_pytest(root, tmp_path, PYTEST_ADDOPTS=options)
    assert re.findall(r"^(?:OK|NOT SHOWN) .*", output, re.MULTILINE) == [
        "OK  this holds (etcd)",
        "NOT SHOWN  this is skipped: needs root",
    ]


def test_every_module_that_the_test_harness_preloads_exists() -> None:
    """To start programs quickly, tests fork a process that has already imported a list of modules.
    An outdated name in that list is silently skipped, so the tests would become slower without any
    error.
    """
    assert [name for name in MODULES if find_spec(name) is None] == []


def test_concurrent_runs_get_different_ports() -> None:
    """Test runs on one machine must not pick the same free port, or their servers would collide.
    Here three processes pick 460 ports each, enough for dozens of collisions if they did not
    coordinate.
    """
    program = (
        "import runpy, sys; ports = runpy.run_path(sys.argv[1]); "
        "labs = [ports['reserve_port_range']() for _ in range(10)]; "
        "print(*ports['find_free_ports'](450), *labs, flush=True); sys.stdin.read()"
    )
    argv = [sys.executable, "-I", "-c", program, ports.__file__]
    given = []
    with contextlib.ExitStack() as runs:
        for _ in range(3):
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            given += runs.enter_context(process).stdout.readline().split()
    assert len(set(given)) == len(given) == 3 * 460
