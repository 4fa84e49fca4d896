"""The CA certificates in the settings of a provider or directory: what is stored, and shown."""

from typing import Final

from strongroom.cluster.pki.ca_files import read_authorities
from strongroom.cluster.protocol.errors import InvalidRequest

STORED_BYTES: Final = 400 * 1024
"""One transaction holds them twice: in the settings, and in the response for a repeated request."""


def select_certificates(content: bytes, what: str) -> str:
    """Return the part of a CA file that is stored. Raises InvalidRequest, which names `what`."""
    authorities = read_authorities(content, what)
    if len(authorities) > STORED_BYTES:
        raise InvalidRequest(
            f"{what} holds more than {STORED_BYTES // 1024} KiB of certificates; give only the "
            "certificate of the server's CA"
        )
    return authorities


def check_authorities(authorities: str) -> str:
    """Return the part of a request's `authorities` that is stored. Raises InvalidRequest."""
    return authorities and select_certificates(authorities.encode(), "`authorities`")


def without_private_keys(stored: str) -> str:
    """Return `authorities` for a response. Older managers store whatever a request has."""
    return check_authorities(stored) if "PRIVATE KEY" in stored else stored
