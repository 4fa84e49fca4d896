"""The messages that explain why an LDAP account is unusable, shared by all server products."""

from typing import Final

DISABLED: Final = "the account is disabled"
EXPIRED: Final = "the account has expired"
NOT_YET_VALID: Final = "the account is not valid yet"
INACTIVE: Final = "the account is past its inactivity limit"

LOCKED_OUT: Final = "the directory has locked the account after wrong passwords"
PASSWORD_EXPIRED: Final = "the password has expired or must be changed"  # noqa: S105  # a message
NEEDS_SMART_CARD: Final = "the account requires a smart card"
OUTSIDE_HOURS: Final = "the account may not log in at this hour"
