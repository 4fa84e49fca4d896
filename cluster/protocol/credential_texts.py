"""Recognises Strongroom's own tokens and keys in a text, to keep them out of the logs. Pure.

Inside the programs, a credential has a type that prints as redacted. But a person can paste one
where a name, label or search term belongs, and those are logged. So the audit log and the programs'
logs replace whatever has the form of a credential.
"""

import re
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest

MARK: Final = b"-1-"
"""A part of every credential. A search for it is much faster than `redact`."""
# Names are cut before they are logged, and most of a key is as bad as all of it. Keys are accepted
# in lower case too, and with spaces between their groups.
_CREDENTIAL: Final = re.compile(
    r"(SRTKN-1-)[\w-]{20,}|(SR(?:UNLK|RECV)-1-)(?:[ -]?\w){20,56}", re.IGNORECASE | re.ASCII
)
_TOKEN: Final = re.compile(r"(?:join-token/)?SRTKN-1-\w{52}-(\w{26})-\w*")


def redact(text: str) -> str:
    """Return `text` with only the prefix of each token, unlock key and recovery key in it."""
    return _CREDENTIAL.sub(r"\1\2[redacted]", text)


def to_search_term(name: str, text: str) -> str:
    """Return what to send for the audit filter `name`: a whole token as `resource` becomes its id.

    Raises InvalidRequest for any other credential, which no entry could match.
    """
    # Copied text often has blanks around it, and the web page shortens a request id with "…".
    text = text.strip().removesuffix("…")
    if name == "resource" and (token := _TOKEN.fullmatch(text)):
        return f"join-token/{token[1]}"
    if redact(text) != text:
        raise InvalidRequest(
            "the audit log holds no tokens or keys; give a whole token to --resource, or for a key "
            "use `--action unlock-key` or `--action recovery-key`"
        )
    return text
