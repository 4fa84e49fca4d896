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
"""Help texts for the shell commands with which a learner manages the third party's API keys."""


@dataclass(frozen=True, slots=True)
class Credential:
    """The third party's information about one credential, such as its validity and call count."""

    number: int
    beginning: str
    sha256: str
    is_valid: bool
    calls: int
    refused_since: int
    """How many API calls, with any credential, were refused after this credential was issued."""
    issued_at: float


def list_credentials(layout: Layout) -> list[Credential]:
    """Return all credentials that were issued, the oldest first."""
    listed = third_party_api.ask(str(layout.third_party_socket), do="list")
    return [Credential(**row) for row in listed["credentials"]]


def issue(lab: Lab) -> str:
    """Have the third party create a new credential, and return the credential."""
    return str(third_party_api.ask(str(lab.layout.third_party_socket), do="issue")["credential"])


def accepts(lab: Lab, value: str) -> bool:
    """Call the third party's API with the credential `value`; return whether it is accepted."""
    return value.isascii() and twitter.call(lab.third_party_url, value.encode()) == 200


def list_paths(lab: Lab, credential: str) -> list[str]:
    """Return the URL paths of all third-party API calls with `credential`, even refused calls."""
    console = str(lab.layout.third_party_socket)
    return list(third_party_api.ask(console, do="paths", credential=credential)["paths"])


def count_accepted(lab: Lab) -> int:
    """Return how many API calls the third party has accepted so far."""
    return sum(credential.calls for credential in list_credentials(lab.layout))


def list_used(lab: Lab, before: list[Credential]) -> list[Credential]:
    """Return the credentials that were used successfully since the snapshot `before`.

    `before` is an earlier result of `list_credentials`.
    """
    calls = {credential.number: credential.calls for credential in before}
    return [now for now in list_credentials(lab.layout) if now.calls > calls.get(now.number, 0)]


def list_valid(lab: Lab) -> list[str]:
    """Return the valid credentials, without changing the third party's call counts."""
    return list(third_party_api.ask(str(lab.layout.third_party_socket), do="valid")["valid"])


def describe_key_in(lab: Lab, data: bytes, revoked: Collection[str] = ()) -> str:
    """Search `data` for a leaked API key, and return a phrase such as "a valid key".

    Returns an empty string if no key is found. The search covers all valid keys, and the keys in
    `revoked`. A revoked key matters because the application would also leak its replacement.
    """
    for words, keys in (("a valid key", list_valid(lab)), ("the revoked key", revoked)):
        if found := decoding.find_keys(data, keys):
            is_whole = any(decoding.contains(data, key.encode()) for key in found)
            return words if is_whole else f"a large part of {words}"
    return ""


def find_valid_credentials(lab: Lab, data: bytes) -> list[str]:
    """Return the valid credentials that appear in `data`.

    An encoded credential also counts, and so does a large part of a credential.
    """
    return decoding.find_keys(data, list_valid(lab))
