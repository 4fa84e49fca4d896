"""Debian's Chromium without a window, driven by its DevTools protocol over a WebSocket."""

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import axe_core_python
import pytest
from websockets.sync.client import ClientConnection, connect

from tests.harness.clusters.running import TIMEOUT_S, wait_until

_KEY_CODES = {"Backspace": 8, "Tab": 9, "Enter": 13, " ": 32, "ArrowRight": 39, "ArrowDown": 40}


class Tab:
    """A browser tab that records every requested URL and every console error."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection
        self._number = 0
        self._session = ""
        self.requested: list[str] = []
        self.errors: list[str] = []
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        attached = self._call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")

    def open(self, address: str) -> None:
        """Navigate to a URL."""
        self._call("Page.navigate", url=address)

    def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression."""
        result = self._call("Runtime.evaluate", expression=expression, returnByValue=True)
        return result["result"].get("value")

    def allow_scripts(self, is_allowed: bool) -> None:
        """Turn the page's JavaScript on or off; `evaluate` works without it."""
        self._call("Emulation.setScriptExecutionDisabled", value=not is_allowed)

    def paste(self, selector: str, text: str) -> None:
        """Replace the text of a form field, as pasting from the clipboard would."""
        field = f"document.querySelector({selector!r})"
        self.evaluate(f"{field}.focus(); {field}.select()")
        self._call("Input.insertText", text=text)

    def press(self, key: str) -> None:
        """Press and release a key: a character, or one of `_KEY_CODES`."""
        text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
        event = {"key": key, "windowsVirtualKeyCode": _KEY_CODES.get(key, 0)}
        self._call("Input.dispatchKeyEvent", type="keyDown", text=text, **event)
        self._call("Input.dispatchKeyEvent", type="keyUp", **event)

    def choose_file(self, selector: str, file: Path) -> None:
        """Select `file` in the file upload field that matches `selector`."""
        found = self._call("Runtime.evaluate", expression=f"document.querySelector({selector!r})")
        self._call("DOM.setFileInputFiles", files=[str(file)], objectId=found["result"]["objectId"])

    def emulate_media(self, feature: str, value: str) -> None:
        """Emulate a CSS media feature, such as `prefers-reduced-motion`."""
        self._call("Emulation.setEmulatedMedia", features=[{"name": feature, "value": value}])

    def resize(self, width: int, height: int) -> None:
        """Set the size of the window."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self._call("Emulation.setDeviceMetricsOverride", **size)

    def take_screenshot(self, width: int, down_to: str = "body", window_height: int = 900) -> bytes:
        """Return a PNG of the page, from its top to the bottom of the element `down_to`."""
        self.resize(width, window_height)
        found = f"document.querySelector({down_to!r}).getBoundingClientRect()"
        height = self.evaluate(f"Math.ceil({found}.bottom)")
        area = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        taken = self._call("Page.captureScreenshot", captureBeyondViewport=True, clip=area)
        return base64.b64decode(taken["data"])

    def print_pdf(self, width_in: float, height_in: float) -> bytes:
        """Return the page as it is printed on paper of this size."""
        printed = self._call("Page.printToPDF", paperWidth=width_in, paperHeight=height_in)
        return base64.b64decode(printed["data"])

    def find_accessibility_violations(self) -> list[str]:
        """Return the accessibility violations that axe-core finds on the page."""
        self.evaluate(Path(axe_core_python.__file__).with_name("axe.min.js").read_text())
        self.evaluate("axe.run().then((found) => { window.barriers = found.violations; })")
        self.wait_for("Array.isArray(window.barriers)")
        described = "`${rule.id}: ${rule.nodes.map((node) => node.html).join()}`"
        return list(self.evaluate(f"window.barriers.map((rule) => {described})"))

    def wait_for(self, expression: str) -> None:
        """Wait until a JavaScript expression is true, even if the tab navigates meanwhile."""
        wait_until(lambda: self._is_true(expression), f"the page has {expression}")

    def _is_true(self, expression: str) -> bool:
        try:
            return self.evaluate(expression) is True
        except AssertionError as error:
            if "target navigated" not in str(error):
                raise
            return False

    def _call(self, method: str, **params: object) -> dict[str, Any]:
        self._number += 1
        message = {"id": self._number, "method": method, "params": params}
        if self._session:
            message["sessionId"] = self._session
        self._connection.send(json.dumps(message))
        while True:
            reply = json.loads(self._connection.recv(TIMEOUT_S))
            if reply.get("id") == self._number:
                assert "error" not in reply, reply
                return dict(reply["result"])
            self._record_event(reply.get("method"), reply.get("params", {}))

    def _record_event(self, event: str | None, params: dict[str, Any]) -> None:
        if event == "Network.requestWillBeSent":
            self.requested.append(params["request"]["url"])
        elif event == "Runtime.exceptionThrown":
            self.errors.append(str(params["exceptionDetails"]))
        elif event == "Log.entryAdded" and params["entry"]["level"] == "error":
            self.errors.append(str(params["entry"]))


@contextmanager
def chromium_tab(profile: Path) -> Iterator[Tab]:
    """Start a headless Chromium and yield a tab. Skip the test if Chromium is missing."""
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("no chromium; install Debian's package")
    # Chromium refuses its sandbox to root, who runs the tests in CI. It opens our own page only.
    flags = ["--no-sandbox"] if os.geteuid() == 0 else []
    flags += ["--headless=new", "--disable-gpu", "--remote-debugging-port=0"]
    with (profile.parent / "chromium.log").open("wb") as log:
        browser = subprocess.Popen(
            [program, *flags, f"--user-data-dir={profile}", "about:blank"], stdout=log, stderr=log
        )
    try:
        port = profile / "DevToolsActivePort"
        wait_until(lambda: len(port.read_text().splitlines()) == 2, "chromium listens")
        number, path = port.read_text().splitlines()
        # No pings: their responses would wait behind events that nobody reads between two calls.
        address = f"ws://127.0.0.1:{number}{path}"
        with connect(address, max_size=None, ping_interval=None) as connection:
            yield Tab(connection)
    finally:
        browser.terminate()
        browser.wait(TIMEOUT_S)
