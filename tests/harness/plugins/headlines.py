"""Prints the names of the tests marked `headline`, so that a run shows more than dots."""

import pytest


class Headlines:
    """Writes a line when such a test has passed, or was skipped. Failures are reported anyway."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if "headline" not in report.keywords or not self._shows_dots():
            return
        if report.skipped:
            reason = report.longrepr[2].removeprefix("Skipped: ").partition(";")[0]
            self._write(f"NOT SHOWN  {_describe(report)}: {reason}", yellow=True)
        elif report.passed and report.when == "call":
            self._write(f"OK  {_describe(report)}", green=True)

    def _shows_dots(self) -> bool:
        is_worker = hasattr(self._config, "workerinput")
        has_terminal = self._config.pluginmanager.has_plugin("terminalreporter")
        return has_terminal and not is_worker and self._config.get_verbosity() <= 0

    def _write(self, text: str, **colour: bool) -> None:
        writer = self._config.get_terminal_writer()
        if writer.width_of_current_line:
            writer.line()
        writer.line(text, **colour)


def _describe(report: pytest.TestReport) -> str:
    name, _, variant = report.nodeid.rpartition("::test_")[2].removesuffix("]").partition("[")
    return name.replace("_", " ") + (f" ({variant})" if variant else "")
