"""The settings of an LDAP directory at which people sign on."""

import msgspec


class Directory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An LDAP directory; part of `SignOnRecord`. Format 3."""

    urls: tuple[str, ...]
