"""Pure functions that validate certificate lifetimes and warn about short lifetimes."""

from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest

NODE_TTL_S: Final = 86_400.0
MIN_NODE_TTL_S: Final = 60.0
MAX_NODE_TTL_S: Final = 30 * 86_400.0
_SHORT_NODE_TTL_S: Final = 3_600.0
SERVICE_TTL_S: Final = 3_600.0
MIN_SERVICE_TTL_S: Final = 20.0
MAX_SERVICE_TTL_S: Final = 7 * 86_400.0
_SHORT_SERVICE_TTL_S: Final = 600.0

RENEWAL_RESTARTS: Final = (
    "each renewal of the service's certificate restarts the program, by default every 30 to 48 "
    "minutes"
)
RENEW_RARELY: Final = "an admin can make that rarer with `strongroom ca update --service-ttl 7d`"
RESTART_AT_RENEWAL: Final = f"{RENEWAL_RESTARTS}; {RENEW_RARELY}"


def check_lifetimes(node_ttl_s: float = NODE_TTL_S, service_ttl_s: float = SERVICE_TTL_S) -> None:
    """Raise InvalidRequest if the node or service certificate lifetime is out of bounds."""
    if not MIN_NODE_TTL_S <= node_ttl_s <= MAX_NODE_TTL_S:
        raise InvalidRequest("a node's certificate is valid for 60 seconds to 30 days")
    if not MIN_SERVICE_TTL_S <= service_ttl_s <= MAX_SERVICE_TTL_S:
        raise InvalidRequest("a service's certificate is valid for 20 seconds to 7 days")


def list_lifetime_warnings(
    node_ttl_s: float = NODE_TTL_S, service_ttl_s: float = SERVICE_TTL_S
) -> list[str]:
    """Return warnings if certificates could expire during a short outage of the managers."""
    warnings = []
    if node_ttl_s < _SHORT_NODE_TTL_S:
        warnings.append(
            "node certificates that last less than an hour can expire during a short outage of "
            "the managers; nodes must then use their old key to get a new certificate"
        )
    if service_ttl_s < _SHORT_SERVICE_TTL_S:
        warnings.append(
            "service certificates that last less than ten minutes can expire during a short "
            "outage of the managers; services then refuse each other's connections"
        )
    return warnings
