"""Sign-on with a name and a password at a directory: LDAP and Active Directory."""
