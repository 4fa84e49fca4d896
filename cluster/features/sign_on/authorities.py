"""Filters the CA certificates of a provider or directory before they are stored or shown."""

from typing import Final

from strongroom.cluster.pki.ca_files import read_authorities
from strongroom.cluster.protocol.errors import InvalidRequest

STORED_BYTES: Final = 400 * 1024
"""The maximum size of the stored CA certificates.

One transaction holds them twice: in the settings, and in the response saved for a retry.
"""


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
    """Return the stored CA certificates without any private key, for a response.

    Older managers stored the uploaded file unfiltered.
    """
    return check_authorities(stored) if "PRIVATE KEY" in stored else stored
