"""Steady requests to an application, and their results."""

import threading
from contextlib import closing
from http.client import HTTPConnection

OK, NOT_LISTENING = "ok", "not listening"


def fetch(port, path, body=None):
    """Return the status and the text of a page; with `body`, after a form was sent."""
    headers = {"Content-Type": "application/x-www-form-urlencoded"} if body else {}
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("POST" if body else "GET", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


def check_page(port, path, expected):
    """Return OK if a page has the expected text, and what came instead if not."""
    status, text = fetch(port, path)
    return OK if status == 200 and expected in text else f"{status} {text[:300]}"


class Visitor(threading.Thread):
    """Repeats a request, which returns OK or a description of the failure, until the block ends."""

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
                self.results.append(self._try())

    def _try(self):
        try:
            return self._request()
        except ConnectionError:
            return NOT_LISTENING
        except Exception as error:  # noqa: BLE001  # it is a result, which the test judges
            return repr(error)
