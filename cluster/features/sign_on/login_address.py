"""Where people sign on: `HOST:7444@sha256:DIGEST`.

The digest is that of the cluster's root certificate, so the address proves the cluster to a machine
that has no context yet. It is no secret, but must come from an admin.
"""

import re
from typing import Final, NamedTuple, Self

from strongroom.cluster.protocol.addresses import join_address
from strongroom.cluster.protocol.errors import InvalidRequest

_FORM: Final = re.compile(r"([^@]+)@sha256:([0-9a-f]{64})")


class LoginAddress(NamedTuple):
    """A manager's join address, with the digest that authenticates its cluster."""

    address: str
    """host:port."""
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
