"""Determines whether an LDAP account may be used, for each kind of directory server.

An account has *ended* if it is disabled, expired or inactive. The account's owner then loses their
operator certificates.

An account is merely *blocked* if its password has expired, or after too many wrong passwords, for
example. The owner then keeps their certificates. Otherwise anybody could end a person's access by
typing wrong passwords. Source: docs/design/directory-accounts.md.
"""
