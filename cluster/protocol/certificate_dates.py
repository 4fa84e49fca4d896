"""Describes a certificate's validity period and this machine's time, for error messages.

A wrong clock causes the same TLS error as an expired certificate. The user needs to see the dates
to distinguish the two causes.
"""

import re
import ssl
import time
from contextlib import closing, suppress
from typing import Final

from strongroom.cluster.protocol.handshakes import Handshakes

CLOCK_ADVICE: Final = "check the clocks of both machines"
DATE: Final = re.compile(r"\d{4}-\d\d-\d\dT[\d:]{8}Z")
"""Matches the results of `format_date`."""
_OUT_OF_TIME: Final = frozenset({9, 10})
"""OpenSSL's error codes X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's flag X509_V_FLAG_NO_CHECK_TIME, for which the `ssl` module has no constant."""
_LIMIT_S: Final = 2.0


def format_date(at_s: float | None) -> str:
    """Return a Unix timestamp as a date and time in UTC; None stands for the current time."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at_s))


def describe_dates(begins_s: float, ends_s: float, now_s: float | None) -> str:
    """Return a text with a certificate's validity period and the current time.

    All arguments are Unix timestamps. If `now_s` is None, the time is read from the system clock,
    which OpenSSL also uses.
    """
    begins, ends, now = map(format_date, (begins_s, ends_s, now_s))
    return f"it is valid from {begins} to {ends}, and this machine's time is {now}"


def is_out_of_time(error: Exception) -> bool:
    """Return whether a handshake failed because of the dates of the server's certificate."""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _OUT_OF_TIME


def fetch_dates(endpoint: str, refusing: ssl.SSLContext) -> str:
    """Fetch the certificate of the manager at `endpoint`, and describe its validity period.

    Call this after a TLS handshake has failed because of the certificate's dates. `refusing` is the
    TLS context that refused the certificate.

    A failed handshake does not reveal the certificate, so this function connects again. It trusts
    the same CAs, but ignores dates. It sends no client certificate and no request.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags = refusing.verify_flags | _NO_CHECK_TIME
    with suppress(OSError, ValueError), closing(Handshakes()) as handshakes:
        context.load_verify_locations(cadata=b"".join(refusing.get_ca_certs(binary_form=True)))
        handshakes.start(endpoint, context, _LIMIT_S)
        if connected := handshakes.wait(_LIMIT_S):
            with connected[0] as connection:
                leaf = connection.getpeercert() or {}
            begins_s = ssl.cert_time_to_seconds(str(leaf["notBefore"]))
            return describe_dates(begins_s, ssl.cert_time_to_seconds(str(leaf["notAfter"])), None)
    return "its dates could not be read"
