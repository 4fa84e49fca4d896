"""A real Redis server that tests can stop, start, and query for the passwords it accepts."""

import hashlib
import os
import socket
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.harness.clusters.running import Process, wait_until

HOOK_USER, HOOK_PASSWORD = "strongroom", "password-of-the-hook"
UNKNOWN = "unknown password "


class RedisServer(Process):
    """A Redis server on a Unix socket. Its `default` user has administrator rights."""

    def __init__(self, base: Path, passwords: Mapping[str, str]) -> None:
        """Write the ACL file; `passwords` has the first password of each account."""
        base.mkdir()
        self.socket, self._aclfile = base / "socket", base / "users.acl"
        users = [
            f"user {name} on #{_digest(password)} ~* +@all" for name, password in passwords.items()
        ]
        users.append(f"user {HOOK_USER} on >{HOOK_PASSWORD} +acl +config +info +client")
        self._aclfile.write_text("\n".join([*users, ""]))
        argv = [
            "setpriv", "--pdeathsig", "KILL", "redis-server", "--port", "0", "--save", "",
            "--unixsocket", str(self.socket), "--aclfile", str(self._aclfile), "--dir", str(base),
        ]  # fmt: skip
        super().__init__("redis", argv, base / "redis.log", {"PATH": os.environ["PATH"]})

    def start(self) -> None:
        super().start()
        wait_until(lambda: self._send("PING")[0] == "+PONG", "Redis responds")

    def change_user(self, account: str, rule: str) -> None:
        """Apply the ACL `rule`, such as `>password`, to `account`, and save the ACL file."""
        responses = self._send(f"ACL SETUSER {account} {rule}", "ACL SAVE")
        if responses[:2] != ["+OK", "+OK"]:
            raise subprocess.SubprocessError(f"Redis refused a change: {responses}")

    def logs_in(self, account: str, password: str) -> bool:
        return self._send(f"AUTH {account} {password}")[0] == "+OK"

    def accepted_passwords(self, account: str, known: Iterable[str]) -> frozenset[str]:
        """Return the passwords that Redis accepts for `account`.

        Redis stores only hashes, so a password that is not in `known` is returned as a placeholder.
        If the server is stopped, the hashes are read from its ACL file.
        """
        by_digest = {_digest(password): password for password in known}
        lines = self._send("ACL LIST") if self.running else self._aclfile.read_text().splitlines()
        (rules,) = (line.split() for line in lines if line.startswith(f"user {account} "))
        digests = {rule[1:] for rule in rules if rule.startswith("#")}
        others = {UNKNOWN + digest[:8] for digest in digests - by_digest.keys()}
        if not self.running:
            return frozenset({by_digest[digest] for digest in digests & by_digest.keys()} | others)
        tried = list(by_digest.values())
        responses = self._send(*(f"AUTH {account} {password}" for password in tried))
        logins = zip(tried, responses, strict=False)
        return frozenset({password for password, reply in logins if reply == "+OK"} | others)

    def _send(self, *commands: str) -> list[str]:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(60)
            connection.connect(str(self.socket))
            connection.sendall(
                "".join(f"{command}\r\n" for command in (*commands, "QUIT")).encode()
            )
            with connection.makefile() as responses:
                return responses.read().split("\n")


def _digest(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()
