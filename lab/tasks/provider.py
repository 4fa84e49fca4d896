"""A client for the simulated third party, with which exercises issue and check credentials."""

import re
from collections.abc import Collection
from dataclasses import dataclass

from strongroom.lab.apps import third_party_api, twitter
from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import decoding

KEY = re.compile(r"[A-Za-z0-9_-]{40}")
"""The form of a credential that the third party issues."""
COMMANDS = {
    "third-party list": "shows the keys, and counts their calls",
    "third-party issue FILE": "writes a new key to a file that does not exist yet",
    "third-party revoke NUMBER": "revokes a key",
}
"""The learner's commands at the third party."""


@dataclass(frozen=True, slots=True)
class Credential:
    """A credential's state and counters, as the third party lists them."""

    number: int
    beginning: str
    sha256: str
    is_valid: bool
    calls: int
    refused_since: int
    """The number of calls refused since this credential was issued, whichever value they used."""
    issued_at: float


def list_credentials(layout: Layout) -> list[Credential]:
    """Return all credentials that were issued, the oldest first."""
    listed = third_party_api.ask(str(layout.third_party_socket), do="list")
    return [Credential(**row) for row in listed["credentials"]]


def issue(lab: Lab) -> str:
    """Return a new credential."""
    return str(third_party_api.ask(str(lab.layout.third_party_socket), do="issue")["credential"])


def accepts(lab: Lab, value: str) -> bool:
    """Call the API with a value, as a thief would, and return whether the call is accepted."""
    return value.isascii() and twitter.call(lab.third_party_url, value.encode()) == 200


def list_paths(lab: Lab, credential: str) -> list[str]:
    """Return the paths of the API that were called with a credential, accepted or not."""
    console = str(lab.layout.third_party_socket)
    return list(third_party_api.ask(console, do="paths", credential=credential)["paths"])


def count_accepted(lab: Lab) -> int:
    """Return how many calls were accepted so far."""
    return sum(credential.calls for credential in list_credentials(lab.layout))


def list_used(lab: Lab, before: list[Credential]) -> list[Credential]:
    """Return the credentials with an accepted call since an earlier list."""
    calls = {credential.number: credential.calls for credential in before}
    return [now for now in list_credentials(lab.layout) if now.calls > calls.get(now.number, 0)]


def list_valid(lab: Lab) -> list[str]:
    """Return the valid credentials, without changing the third party's call counts."""
    return list(third_party_api.ask(str(lab.layout.third_party_socket), do="valid")["valid"])


def describe_key_in(lab: Lab, data: bytes, revoked: Collection[str] = ()) -> str:
    """Return a phrase such as "a valid key" if the data contains a key, else "".

    The keys in `revoked` count too, so that a learner who has already revoked a key still learns
    whether its replacement would leak.
    """
    for words, keys in (("a valid key", list_valid(lab)), ("the revoked key", revoked)):
        if found := decoding.find_keys(data, keys):
            is_whole = any(decoding.contains(data, key.encode()) for key in found)
            return words if is_whole else f"a large part of {words}"
    return ""


def find_valid_credentials(lab: Lab, data: bytes) -> list[str]:
    """Return the valid credentials that the data reveals, even if encoded or only in part."""
    return decoding.find_keys(data, list_valid(lab))
