"""The forms of `strongroom ui --edit`, as a person fills them in and as a browser sends them."""

import html
import re
from collections.abc import Mapping
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlsplit

from tests.harness.browser.chromium import Tab

BOUNDARY = "----WebKitFormBoundary7MA4YWxkTrZu0gW"
MULTIPART = f"multipart/form-data; boundary={BOUNDARY}"


def multipart(fields: Mapping[str, str | bytes]) -> bytes:
    """Return the body of a form."""
    parts = (
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n'.encode()
        + (content.encode() if isinstance(content, str) else content)
        + b"\r\n"
        for name, content in fields.items()
    )
    return b"".join(parts) + f"--{BOUNDARY}--\r\n".encode()


@dataclass
class Person:
    """Uses the page in a tab."""

    tab: Tab
    origin: str

    def open(self, path: str) -> None:
        """Go to a page, and wait for it."""
        self._leave(f"location.href = {self.origin + path!r}")

    def follow(self, text: str) -> None:
        """Click the link or button with this text, and wait for the next page."""
        found = "[...document.querySelectorAll('main a, main button')]"
        self._leave(f"{found}.find((one) => one.textContent.trim() === {text!r}).click()")

    def back(self) -> None:
        """Press the browser's Back button, and wait for the form."""
        self.tab.evaluate("history.back()")
        self.tab.wait_for("document.readyState === 'complete' && document.forms.length > 0")

    def fill(self, **fields: str) -> None:
        """Enter texts."""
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

    def sees(self, text: str, selector: str = "main") -> None:
        """Wait until the page has a text."""
        self.tab.wait_for(f"document.querySelector({selector!r}).textContent.includes({text!r})")

    def _leave(self, action: str) -> None:
        assert self.tab.evaluate(f"window.left = true; {action}; true"), (action, self.text())
        self.tab.wait_for("!window.left && document.readyState === 'complete'")


@dataclass(frozen=True)
class Reply:
    """A response of the page."""

    status: int
    location: str
    text: str


class Sender:
    """Sends to the page what a browser would, so that a test can repeat and vary it."""

    def __init__(self, address: str) -> None:
        entry = urlsplit(address)
        self._port = entry.port
        self.headers = {"host": entry.netloc, "origin": f"http://{entry.netloc}"}
        self.get(entry.path)

    def get(self, path: str) -> Reply:
        """Open a page."""
        return self._send("GET", path, None, self.headers)

    def form(self, path: str) -> dict[str, str]:
        """Open a form, and return its hidden fields."""
        reply = self.get(path)
        assert reply.status == 200, reply.text
        return hidden_fields(reply.text)

    def post(self, path: str, fields: Mapping[str, str | bytes]) -> Reply:
        """Send a form."""
        headers = {**self.headers, "content-type": MULTIPART}
        return self._send("POST", path, multipart(fields), headers)

    def submit(self, path: str, fields: Mapping[str, str | bytes]) -> str:
        """Send a form, and return the page that follows."""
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


def hidden_fields(page: str) -> dict[str, str]:
    """Return what a form sends besides its entries."""
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))


def error_of(page: str, name: str) -> str:
    """Return the error that stands beside a field; "" if there is none."""
    found = re.search(rf'id="{name}-error">(.*?)</p>', page)
    return found[1] if found else ""
