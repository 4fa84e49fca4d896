"""Sends requests to an application continuously, and records their results."""

import threading
from contextlib import closing
from http.client import HTTPConnection

OK, NOT_LISTENING = "ok", "not listening"


def fetch(port, path, body=None):
    """GET a page, or POST the form `body` to it; return the response's status and text."""
    headers = {"Content-Type": "application/x-www-form-urlencoded"} if body else {}
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("POST" if body else "GET", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


def check_page(port, path, expected):
    """Return OK if a page contains the expected text, or else the response's status and text."""
    status, text = fetch(port, path)
    return OK if status == 200 and expected in text else f"{status} {text[:300]}"


class RequestLoop(threading.Thread):
    """A thread that repeats a request during a `with` block, and records OK or each failure."""

    def __init__(self, request, pause_s):
        super().__init__()
        self._request, self._pause_s = request, pause_s
        self._stopped = threading.Event()
        self.results = []
        self.between_requests = threading.Lock()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()
        self.join()

    def run(self):
        while not self._stopped.wait(self._pause_s):
            with self.between_requests:
                self.results.append(self._send_request())

    def _send_request(self):
        try:
            return self._request()
        except ConnectionError:
            return NOT_LISTENING
        except Exception as error:  # noqa: BLE001  # it is a result, which the test judges
            return repr(error)
