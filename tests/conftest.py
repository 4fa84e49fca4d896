"""What every suite shares: a replayable seed, Hypothesis profiles, and skips that fail in CI."""

import gc
import os
import random
from collections.abc import Generator

import hypothesis
import pytest

from tests.support.clock import ManualClock
from tests.support.entropy import SeededEntropy

SKIPS_ALLOWED_IN_CI: tuple[tuple[str, str], ...] = (
    # (start of the test's node id, why it may be skipped where CI is set)
    ("tests/architecture/test_shell_support.py", "zsh and groff are not everywhere; bash is"),
    ("tests/architecture/test_systemd_units.py", "containers and minimal roots have no systemd"),
    ("tests/e2e/test_systemd.py", "containers and minimal roots have no systemd"),
    ("tests/e2e/test_ui.py", "only .ci/run installs the browser"),
    ("tests/e2e/test_database_rotation.py", "only .ci/run installs the servers"),
    ("tests/e2e/test_urgent_rotation.py", "only .ci/run installs the servers"),
    ("tests/unit/hook/test_mariadb.py", "only .ci/run installs the server"),
    ("tests/unit/hook/test_postgresql.py", "only .ci/run installs the server"),
    ("tests/unit/hook/test_redis.py", "only .ci/run installs the server"),
)
NEVER_RERUN = ("tests/unit/", "tests/property/", "tests/fuzz/")
"""A failure here is a fault, however rare: a second run with other inputs would hide it."""

SEED = int(os.environ.get("SEED") or random.SystemRandom().randrange(2**32))
EXAMPLES = int(os.environ.get("EXAMPLES") or 40)
"""Random inputs of each property that does not say itself how many; `make property` has more."""
COLLECT_AT = 20_000
"""New objects between two runs of the garbage collector. A store that closes unfreezes all objects,
and at Python's default of 700 the collector then searches them again and again."""

# No test depends on how fast the machine is.
hypothesis.settings.register_profile(
    "default",
    deadline=None,
    max_examples=EXAMPLES,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.register_profile(
    "ci", hypothesis.settings.get_profile("default"), print_blob=True
)
hypothesis.settings.load_profile("ci" if os.environ.get("CI") else "default")


def pytest_collection() -> None:
    """Look for no garbage among what is imported and collected: it all stays."""
    gc.disable()


def pytest_configure(config: pytest.Config) -> None:
    """Give Hypothesis the run's seed, unless one was asked for by option."""
    if config.getoption("hypothesis_seed", default=None) is None:
        config.option.hypothesis_seed = SEED


def pytest_report_header() -> str:
    """Print how to replay this run."""
    return f"SEED={SEED} (set it in the environment to replay)"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Repeat the seed under the failures, where a reader of a long log looks."""
    if terminalreporter.stats.get("failed") or terminalreporter.stats.get("error"):
        terminalreporter.write_line(f"replay with SEED={SEED}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a skipped test where CI is set."""
    report = yield
    _fail_if_skipped_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Fail a module that skips itself where CI is set."""
    report = yield
    _fail_if_skipped_in_ci(report)
    return report


def _fail_if_skipped_in_ci(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Turn a skip into a failure: in CI everything a test needs is at hand, or the set-up broke."""
    if not (report.skipped and os.environ.get("CI")) or hasattr(report, "wasxfail"):
        return
    if any(report.nodeid.startswith(start) for start, _reason in SKIPS_ALLOWED_IN_CI):
        return
    report.outcome = "failed"
    report.longrepr = f"skipped in CI, where skips fail: {report.longrepr}"


def pytest_collection_finish() -> None:
    """Spare the garbage collector the 300,000 objects that the collected tests are."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(COLLECT_AT)
    gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Honour EXTENDED=no, exempt tests from `--reruns`, and skip what needs root for others."""
    if os.environ.get("EXTENDED") == "no":
        extended = {item for item in items if item.get_closest_marker("extended") is not None}
        config.hook.pytest_deselected(items=list(extended))
        items[:] = [item for item in items if item not in extended]
    for item in items:
        if item.nodeid.startswith(NEVER_RERUN) and item.config.pluginmanager.has_plugin(
            "rerunfailures"
        ):
            item.add_marker(pytest.mark.flaky(reruns=0), append=False)
        if os.geteuid() != 0 and item.get_closest_marker("needs_root") is not None:
            item.add_marker(pytest.mark.skip(reason="needs root"))


@pytest.fixture
def seed() -> int:
    """The run's seed."""
    return SEED


@pytest.fixture
def clock() -> ManualClock:
    """Return a clock that stands still until it is moved."""
    return ManualClock()


@pytest.fixture
def entropy(seed: int) -> SeededEntropy:
    """Return draws that SEED replays."""
    return SeededEntropy(seed)
