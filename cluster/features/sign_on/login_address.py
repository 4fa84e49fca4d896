"""The manager address that `strongroom operator login` takes: `HOST:7444@sha256:DIGEST`.

DIGEST is the hash of the cluster's root certificate. It lets a machine authenticate the cluster on
first contact. The address is not secret, but users must get it from an admin whom they trust.
"""

import re
from typing import Final, NamedTuple, Self

from strongroom.cluster.protocol.addresses import join_address
from strongroom.cluster.protocol.errors import InvalidRequest

_FORM: Final = re.compile(r"([^@]+)@sha256:([0-9a-f]{64})")


class LoginAddress(NamedTuple):
    """A manager's address for logins, with the digest of the cluster's root certificate."""

    address: str
    """The `HOST:PORT` at which the manager accepts joins and logins."""
    root_digest: str
    """Hex SHA-256 of the root certificate's DER."""

    def __str__(self) -> str:
        return f"{self.address}@sha256:{self.root_digest}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the address in `text`, or raise InvalidRequest."""
        found = _FORM.fullmatch(text.strip())
        if found is None:
            raise InvalidRequest(
                "takes HOST:7444@sha256:DIGEST, which `strongroom sign-on show` prints for admins"
            )
        return cls(join_address(found[1]), found[2])
