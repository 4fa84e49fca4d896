"""The example service `twitter`, which repeatedly calls a third party's API with a credential.

The program rereads the credential's file for every call, so rotating the secret needs no signal or
restart. While the file is missing, the program makes no calls.

    twitter.py FILE URL [--once]
"""

import argparse
import http.client
import sys
import time
import urllib.parse
from pathlib import Path

PERIOD_S = 0.1
TIMEOUT_S = 5.0


def call(url: str, credential: bytes) -> int:
    """Call the API with the credential, and return the HTTP status."""
    address = urllib.parse.urlsplit(url)
    connection = http.client.HTTPConnection(str(address.hostname), address.port, timeout=TIMEOUT_S)
    try:
        bearer = credential.decode("ascii").strip()
        connection.request("POST", "/messages", headers={"Authorization": f"Bearer {bearer}"})
        return connection.getresponse().status
    finally:
        connection.close()


def call_if_possible(url: str, file: Path) -> int:
    """Call the API and return the HTTP status, or 0 if the credential's file is missing."""
    try:
        credential = file.read_bytes()
    except FileNotFoundError:
        return 0
    return call(url, credential)


def main() -> int:
    """Call the API repeatedly, or once with `--once`; print the status when it changes."""
    parser = argparse.ArgumentParser()
    parser.add_argument("file", type=Path)
    parser.add_argument("url")
    parser.add_argument("--once", action="store_true")
    arguments = parser.parse_args()
    before = None
    while True:
        status = call_if_possible(arguments.url, arguments.file)
        if status != before:
            message = f"the API answers {status}" if status else "there is no credential"
            sys.stdout.write(f"twitter: {message}\n")
            sys.stdout.flush()
        if arguments.once:
            return 0 if 0 < status < http.client.BAD_REQUEST else 1
        before = status
        time.sleep(PERIOD_S)


if __name__ == "__main__":
    sys.exit(main())
