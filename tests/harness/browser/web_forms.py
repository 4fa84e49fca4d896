"""Helpers that submit the forms of `strongroom ui --edit`, in a browser or by plain HTTP."""

import html
import re
from collections.abc import Mapping
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlsplit

from tests.harness.browser.chromium import Tab

BOUNDARY = "----WebKitFormBoundary7MA4YWxkTrZu0gW"
MULTIPART = f"multipart/form-data; boundary={BOUNDARY}"
_MOST_STOPS = 120
_FOCUSED = """(() => {
    const item = document.activeElement, label = item.labels?.[0];
    const text = (label?.querySelector('input + span') ?? label)?.firstChild.textContent;
    const isMarked = [item, label].some((x) => x && getComputedStyle(x).outlineStyle !== 'none');
    const name = item.ariaLabel ?? text ?? item.textContent;
    return [name.trim(), isMarked || item === document.body];
})()"""


def encode_multipart(fields: Mapping[str, str | bytes]) -> bytes:
    """Encode form fields as a multipart/form-data body."""
    parts = (
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n'.encode()
        + (content.encode() if isinstance(content, str) else content)
        + b"\r\n"
        for name, content in fields.items()
    )
    return b"".join(parts) + f"--{BOUNDARY}--\r\n".encode()


@dataclass
class BrowserUser:
    """A user who clicks through the web UI in a browser tab."""

    tab: Tab
    origin: str

    def open(self, path: str) -> None:
        """Go to a page, and wait for it."""
        self._navigate(f"location.href = {self.origin + path!r}")

    def follow(self, text: str) -> None:
        """Click the link or button with this text, and wait for the next page."""
        found = "[...document.querySelectorAll('main a, main button')]"
        self._navigate(f"{found}.find((item) => item.textContent.trim() === {text!r}).click()")

    def back(self) -> None:
        """Press the browser's Back button, and wait for the form."""
        self.tab.evaluate("history.back()")
        self.tab.wait_for("document.readyState === 'complete' && document.forms.length > 0")

    def fill(self, **fields: str) -> None:
        """Enter text into the form fields with the given names."""
        for name, text in fields.items():
            self.tab.paste(f"[name={name}]", text)

    def choose(self, **fields: str) -> None:
        """Click radio buttons and checkboxes, or select options."""
        for name, value in fields.items():
            assert self.tab.evaluate(
                f"""(() => {{
                const list = document.querySelector('select[name={name}]');
                if (!list) document.querySelector('[name={name}][value="{value}"]').click();
                if (!list) return true;
                list.value = {value!r};
                return list.dispatchEvent(new Event('input', {{bubbles: true}}));
                }})()"""
            ), (name, value, self.text())

    def text(self, selector: str = "main") -> str:
        """Return the text of an element; "" if there is none."""
        return self.tab.evaluate(f"document.querySelector({selector!r})?.textContent") or ""

    def wait_for_text(self, text: str, selector: str = "main") -> None:
        """Wait until the selected element contains `text`."""
        self.tab.wait_for(f"document.querySelector({selector!r}).textContent.includes({text!r})")

    def _navigate(self, action: str) -> None:
        assert self.tab.evaluate(f"window.left = true; {action}; true"), (action, self.text())
        self.tab.wait_for("!window.left && document.readyState === 'complete'")


@dataclass
class KeyboardUser:
    """A user who has no mouse. Scripts only read the page; every action is a key."""

    tab: Tab

    def tab_to(self, name: str) -> None:
        """Press Tab until the link, button or field called `name` has the focus.

        Each element on the way must show that it has the focus.
        """
        for _ in range(_MOST_STOPS):
            self.tab.press("Tab")
            found, is_marked = self.tab.evaluate(_FOCUSED)
            assert is_marked, f"{found!r} has the focus, but does not show it"
            if found == name:
                return
        raise AssertionError(f"Tab does not reach {name!r}")

    def type(self, name: str, text: str) -> None:
        """Go to the field with the label `name`, and type `text`."""
        self.tab_to(name)
        for character in text:
            self.tab.press(character)

    def follow(self, name: str = "") -> None:
        """Press Enter on the link or button `name`, or where the focus is; wait for the page."""
        if name:
            self.tab_to(name)
        self.tab.evaluate("window.left = true")
        self.tab.press("Enter")
        self.tab.wait_for("!window.left && document.readyState === 'complete'")


@dataclass(frozen=True)
class Reply:
    """An HTTP response of the web UI."""

    status: int
    location: str
    text: str


class FormClient:
    """An HTTP client that sends a browser's requests, so that tests can replay or alter them."""

    def __init__(self, address: str) -> None:
        entry = urlsplit(address)
        self._port = entry.port
        self.headers = {"host": entry.netloc, "origin": f"http://{entry.netloc}"}
        self.get(entry.path)

    def get(self, path: str) -> Reply:
        """Send a GET request to the web UI."""
        return self._send("GET", path, None, self.headers)

    def form(self, path: str) -> dict[str, str]:
        """Open a form, and return its hidden fields."""
        reply = self.get(path)
        assert reply.status == 200, reply.text
        return parse_hidden_fields(reply.text)

    def post(self, path: str, fields: Mapping[str, str | bytes]) -> Reply:
        """Post a form, without following a redirect."""
        headers = {**self.headers, "content-type": MULTIPART}
        return self._send("POST", path, encode_multipart(fields), headers)

    def submit(self, path: str, fields: Mapping[str, str | bytes]) -> str:
        """Post a form, follow the redirect, and return the resulting page."""
        reply = self.post(path, fields)
        assert reply.status == 303, reply
        return self.get(reply.location).text

    def _send(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> Reply:
        connection = HTTPConnection("127.0.0.1", self._port, timeout=60)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = html.unescape(response.read().decode())
        finally:
            connection.close()
        self.headers.setdefault("cookie", response.getheader("set-cookie", "").partition(";")[0])
        return Reply(response.status, response.getheader("location", ""), text)


def parse_hidden_fields(page: str) -> dict[str, str]:
    """Return the names and values of the hidden form fields in an HTML page."""
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))


def find_field_error(page: str, name: str) -> str:
    """Return the error message shown beside a form field, or "" if there is none."""
    found = re.search(rf'id="{name}-error">(.*?)</p>', page)
    return found[1] if found else ""
