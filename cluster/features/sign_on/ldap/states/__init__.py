"""Determines whether an LDAP account may be used, for each kind of directory server.

An account has *ended* if it is disabled, expired or inactive. The account's owner then loses their
operator certificates.

An account is merely *blocked* if, for example, its password has expired or too many wrong passwords
have locked it. The owner then retains their certificates, because anybody can cause a lockout.
Source: docs/design/directory-accounts.md.
"""
