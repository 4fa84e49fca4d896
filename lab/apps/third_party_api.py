"""The third party: a simulated external API that requires a credential for each call.

It can issue credentials, register credentials that a customer generated, and revoke them. `serve`
runs the API. The other commands manage it through the Unix socket SOCKET, much as you would use a
real provider's web console:
    third_party_api.py serve PORT SOCKET [HOST]
    third_party_api.py issue SOCKET FILE     a new credential, into a new file of mode 0600
    third_party_api.py revoke SOCKET [NUMBER]    without a number: all but the newest
    third_party_api.py usage SOCKET          calls accepted for each credential, and calls refused
    third_party_api.py list SOCKET           each credential's number, beginning, state and calls
    third_party_api.py knows SOCKET FILE     exit code 0 if a credential is good; counts no call
    third_party_api.py hook SOCKET           one call of a rotation, as JSON on standard input
In a pipe, `issue` and `revoke` print the usage as JSON, unless the last argument is `--text`.
"""

import base64
import hashlib
import hmac
import json
import os
import secrets
import socket
import socketserver
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

HOST = "127.0.0.1"
REQUEST_LIMIT = 4096
BEGINNING = 6
"""How many leading characters of each credential the `list` command shows."""


class Ledger:
    """The credentials that the simulated third-party API knows, and how often each was used."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._digests: list[bytes] = []
        self._revoked: set[int] = set()
        self._accepted: list[int] = []
        self._refused = 0
        self._values: list[str] = []
        self._refused_before: list[int] = []
        self._paths: dict[bytes, set[str]] = {}
        self._issued_at: list[float] = []

    def _add(self, credential: str) -> None:
        self._digests.append(_digest(credential))
        self._accepted.append(0)
        self._values.append(credential)
        self._refused_before.append(self._refused)
        self._issued_at.append(time.time())

    def issue(self) -> str:
        """Return a new credential; it is accepted from now on."""
        credential = secrets.token_urlsafe(30)
        with self._lock:
            self._add(credential)
        return credential

    def revoke(self, number: int) -> None:
        """Revoke the credential with the given `number`. Credentials are numbered from 1."""
        with self._lock:
            self._revoked.add(number)

    def revoke_older(self) -> None:
        """Refuse all credentials but the newest from now on."""
        with self._lock:
            self._revoked |= set(range(1, len(self._digests)))

    def adopt(self, credential: str) -> None:
        """Register a credential that the customer generated, unless it is registered already."""
        digest = _digest(credential)
        with self._lock:
            if digest not in self._digests:
                self._add(credential)

    def drop(self, credential: str) -> None:
        """Revoke `credential`. Does nothing if the credential is unknown."""
        digest = _digest(credential)
        with self._lock:
            self._revoked |= {n for n, known in enumerate(self._digests, 1) if known == digest}

    def knows(self, credential: str) -> bool:
        """Return whether `credential` is registered and not revoked.

        Unlike `accepts`, this check is not counted as an API call.
        """
        digest = _digest(credential)
        with self._lock:
            numbers = {n for n, known in enumerate(self._digests, 1) if known == digest}
            return bool(numbers - self._revoked)

    def accepts(self, credential: str) -> bool:
        """Return whether a credential is valid, and count the call as accepted or refused."""
        found = _digest(credential)
        with self._lock:
            for number, digest in enumerate(self._digests, 1):
                if hmac.compare_digest(found, digest) and number not in self._revoked:
                    self._accepted[number - 1] += 1
                    return True
            self._refused += 1
            return False

    def record_path(self, credential: str, path: str) -> None:
        """Record that `credential` was used for the API `path`.

        Revoked credentials are recorded too, but unknown credentials are ignored.
        """
        digest = _digest(credential)
        with self._lock:
            if digest in self._digests:
                self._paths.setdefault(digest, set()).add(path)

    def list_paths(self, credential: str) -> list[str]:
        """Return the API paths that a credential was used for."""
        with self._lock:
            return sorted(self._paths.get(_digest(credential), ()))

    def list_valid(self) -> list[str]:
        """Return the valid credentials. Exercises use them to check whether any has leaked."""
        with self._lock:
            return [value for n, value in enumerate(self._values, 1) if n not in self._revoked]

    def usage(self) -> dict[str, object]:
        """Return the number of accepted API calls per credential, and the total of refusals."""
        with self._lock:
            return {"accepted": list(self._accepted), "refused": self._refused}

    def credentials(self) -> list[dict[str, object]]:
        """Return a dictionary for each credential, with its state and usage counters.

        `calls` counts the accepted calls with that credential. `refused_since` counts refused calls
        with any credential, starting when this credential was issued.
        """
        with self._lock:
            return [
                {
                    "number": at + 1,
                    "beginning": self._values[at][:BEGINNING],
                    "sha256": digest.hex(),
                    "is_valid": at + 1 not in self._revoked,
                    "calls": self._accepted[at],
                    "refused_since": self._refused - self._refused_before[at],
                    "issued_at": self._issued_at[at],
                }
                for at, digest in enumerate(self._digests)
            ]


def _digest(credential: str) -> bytes:
    return hashlib.sha256(credential.encode()).digest()


def _handle_console_request(ledger: Ledger, request: dict[str, Any]) -> dict[str, object]:
    """Execute an administrative request, such as "issue" or "revoke", and return the response."""
    match request["do"]:
        case "issue":
            return {"credential": ledger.issue()}
        case "knows":
            return {"knows": ledger.knows(request["credential"])}
        case "paths":
            return {"paths": ledger.list_paths(request["credential"])}
        case "list":
            return {"credentials": ledger.credentials()}
        case "valid":
            return {"valid": ledger.list_valid()}
        case "revoke":
            ledger.revoke(int(request["number"]))
        case "revoke-older":
            ledger.revoke_older()
        case "adopt":
            ledger.adopt(request["credential"])
        case "drop":
            ledger.drop(request["credential"])
        case _:
            pass  # every response has the usage
    return {}


def serve(port: int, path: str, host: str = HOST) -> None:
    """Serve the HTTP API on `port` and administrative requests on the Unix socket `path`."""
    ledger = Ledger()

    class Api(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            kind, _, credential = self.headers.get("Authorization", "").partition(" ")
            ledger.record_path(credential, self.path)
            accepted = kind == "Bearer" and ledger.accepts(credential)
            self.send_response(200 if accepted else 401)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002  # its name
            """Suppress the request log; the command `usage` shows the calls instead."""

    class Console(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            request = json.loads(self.rfile.readline(REQUEST_LIMIT))
            response = _handle_console_request(ledger, request) | ledger.usage()
            self.wfile.write(json.dumps(response).encode() + b"\n")

    early = f"{path}.new"  # renamed to `path` only when both servers listen
    Path(early).unlink(missing_ok=True)
    with (
        ThreadingHTTPServer((host, port), Api) as api,
        socketserver.ThreadingUnixStreamServer(early, Console) as console,
    ):
        threading.Thread(target=console.serve_forever, daemon=True).start()
        Path(early).rename(path)
        api.serve_forever()


class Result(NamedTuple):
    """A command's result: `sentence` for a person, and `counts` for a script."""

    sentence: str
    counts: dict[str, Any]


def ask(path: str, **request: object) -> dict[str, Any]:
    """Send an administrative request to the Unix socket `path`, and return the response."""
    with socket.socket(socket.AF_UNIX) as console:
        console.connect(path)
        console.sendall(json.dumps(request).encode() + b"\n")
        with console.makefile("rb") as response:
            found: dict[str, Any] = json.loads(response.readline())
            return found


def rotate(path: str, call: dict[str, Any]) -> bool:
    """Act as a rotation hook: perform one step of replacing a credential at the API.

    `call` is the manager's request, with an action such as "prepare" or "retire". `path` is the
    API's administrative socket. Returns whether the step succeeded. Repeating a step is harmless.
    """
    new, old = _credential(call), _credential(call["previous"])
    match call["action"]:
        case "prepare":
            ask(path, do="adopt", credential=new)
        case "confirm":
            return bool(ask(path, do="knows", credential=new)["knows"])
        case "retire":
            ask(path, do="drop", credential=old)
        case "rollback":
            ask(path, do="drop", credential=new)
        case _:
            return False
    return True


def _credential(version: dict[str, Any]) -> str:
    """Decode a secret version's value from a hook request; return "" if the value is missing."""
    return base64.b64decode(version["value"] or "").decode()


def issue(path: str, file: str) -> Result:
    """Get a new credential from the API's administrative socket at `path`; save it in `file`.

    Raises ValueError if `file` already exists.
    """
    # The file comes first: a credential that cannot be written would be valid and nobody's.
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise ValueError(
            f"{file} exists, so nothing was issued; remove it first, or name a new file"
        ) from None
    with os.fdopen(descriptor, "w") as new:
        try:
            response = ask(path, do="issue")
        except (OSError, ValueError):
            Path(file).unlink()
            raise
        new.write(response.pop("credential"))
    return Result(f"key {len(response['accepted'])} is issued, and written to {file}", response)


def revoke(path: str, number: str) -> Result:
    """Revoke a credential through the API's administrative socket at `path`.

    `number` is the credential's number as the `list` command shows it. Raises ValueError if there
    is no such number.
    """
    # A number that is not given out yet would revoke a later credential.
    issued = len(ask(path, do="list")["credentials"])
    if not number.isdecimal() or not 1 <= int(number) <= issued:
        raise ValueError(f"no credential has the number {number}; `list` shows the numbers")
    return Result(f"key {number} is revoked", ask(path, do="revoke", number=int(number)))


def revoke_older(path: str) -> Result:
    """Revoke all credentials except the newest."""
    counts = ask(path, do="revoke-older")
    newest = len(counts["accepted"])
    if newest <= 1:
        return Result("nothing is revoked: without a number, the newest key is left alone", counts)
    return Result(f"all keys before key {newest} are revoked", counts)


def write_list(path: str) -> None:
    """Print the credentials as a table."""
    sys.stdout.write("NUMBER  BEGINS WITH  STATE    CALLS\n")
    for credential in ask(path, do="list")["credentials"]:
        state = "valid" if credential["is_valid"] else "revoked"
        sys.stdout.write(
            f"{credential['number']:<8}{credential['beginning']:<13}{state:<9}{credential['calls']}\n"
        )


def main(words: list[str]) -> None:
    """Run the subcommand that the command-line arguments `words` select."""
    is_for_person = sys.stdout.isatty() or words[-1:] == ["--text"]

    def report(result: Result) -> None:
        sys.stdout.write(f"{result.sentence if is_for_person else json.dumps(result.counts)}\n")

    match words[:-1] if words[-1:] == ["--text"] else words:
        case ["serve", port, path, *host]:
            serve(int(port), path, *host)
        case ["issue", path, file]:
            report(issue(path, file))
        case ["revoke", path, number]:
            report(revoke(path, number))
        case ["revoke", path]:
            report(revoke_older(path))
        case ["hook", path]:
            sys.exit(0 if rotate(path, json.load(sys.stdin)) else 1)
        case ["knows", path, file]:
            credential = Path(file).read_text().strip()
            sys.exit(0 if ask(path, do="knows", credential=credential)["knows"] else 1)
        case ["list", path]:
            write_list(path)
        case ["usage", path]:
            sys.stdout.write(f"{json.dumps(ask(path, do='usage'))}\n")
        case _:
            sys.exit(f"usage:\n{(__doc__ or '').partition(':')[2]}")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (OSError, ValueError) as error:
        sys.exit(f"third party: {error}")
