"""An example shop that takes orders over HTTP, and calls a third party's API for payment.

    API_KEY=... python3 shop.py          the key itself, or
    API_KEY_FILE=... python3 shop.py     the name of a file with the key

The shop reads the API key once, at startup. It also reads the variables SHOP_PORT, API_PORT and
LOG_LEVEL. This program is for the lab's exercises, and has mistakes for you to find.
"""

import logging
import os
from http import HTTPStatus
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ITEMS = ("tea", "coffee")
log = logging.getLogger("shop")


def read_key() -> str:
    """Return the key for the third party's API."""
    if "API_KEY_FILE" in os.environ:
        return Path(os.environ["API_KEY_FILE"]).read_text().strip()
    return os.environ["API_KEY"]


def order(item: str, key: str) -> int:
    """Send a payment request for `item` to the third party, and return the HTTP status."""
    headers = {"Authorization": f"Bearer {key}", "X-Item": item}
    if item not in ITEMS:
        log.error("order of %s failed: no such item, request %s", item, headers)
        return HTTPStatus.NOT_FOUND
    log.debug("POST /payments %s", headers)
    connection = HTTPConnection("127.0.0.1", int(os.environ["API_PORT"]), timeout=5)
    connection.request("POST", "/payments", headers=headers)
    status = connection.getresponse().status
    connection.close()
    log.info("order of %s: the third party responded with %d", item, status)
    return status


def main() -> None:
    """Serve `POST /orders/ITEM` until the process is stopped."""
    level = os.environ.get("LOG_LEVEL", "info").upper()
    logging.basicConfig(level=level, format="%(asctime)s %(levelname)s %(message)s")
    key = read_key()

    class Orders(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.send_response_only(order(self.path.removeprefix("/orders/"), key))
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", int(os.environ["SHOP_PORT"])), Orders) as server:
        log.info("the shop is open")
        server.serve_forever()


if __name__ == "__main__":
    main()
