"""Sanitises the CA file of an identity provider or LDAP server before it is stored or shown."""

from typing import Final

from strongroom.cluster.pki.ca_files import read_authorities
from strongroom.cluster.protocol.errors import InvalidRequest

STORED_BYTES: Final = 400 * 1024
"""The maximum total size of the CA certificates stored in the sign-on settings.

The certificates must fit into one transaction twice. They are stored in the settings, and again in
the response that is saved for retries.
"""


def select_certificates(content: bytes, what: str) -> str:
    """Return only the certificates from the content of a CA file.

    Raises InvalidRequest if the file is invalid or too large. `what` names the file in the error.
    """
    authorities = read_authorities(content, what)
    if len(authorities) > STORED_BYTES:
        raise InvalidRequest(
            f"{what} holds more than {STORED_BYTES // 1024} KiB of certificates; give only the "
            "certificate of the server's CA"
        )
    return authorities


def check_authorities(authorities: str) -> str:
    """Return only the certificates from the PEM text in a request's `authorities` field.

    Raises InvalidRequest if the text is invalid or too large.
    """
    return authorities and select_certificates(authorities.encode(), "`authorities`")


def without_private_keys(stored: str) -> str:
    """Return the `stored` CA file without any private keys, for use in an API response.

    Older releases stored whatever file the user uploaded, even if it contained a private key.
    """
    return check_authorities(stored) if "PRIVATE KEY" in stored else stored
