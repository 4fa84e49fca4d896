"""`strongroom ui` of a real cluster, opened in a browser."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.browser.chromium import Tab, chromium_tab
from tests.harness.browser.web_page import serve_web_ui
from tests.harness.clusters.running import RunningCluster

MAIN = "document.querySelector('main').innerText"


@contextmanager
def open_web_ui(cluster: RunningCluster, directory: Path) -> Iterator[tuple[Tab, str]]:
    """Run `strongroom ui`, open it in Chromium, and yield the tab and the page's origin."""
    with serve_web_ui(cluster) as (command, address), chromium_tab(directory / "profile") as tab:
        tab.open(address)
        yield tab, address.partition("/enter/")[0]
        os.kill(command.pid, signal.SIGINT)
        assert command.wait() == 0
        tab.wait_for("document.getElementById('live').textContent.startsWith('paused: run')")
        assert command.text().strip() == address
