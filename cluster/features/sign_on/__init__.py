"""Single sign-on: operators log in through OpenID Connect or an LDAP directory (`ldap/`).

The module `manager` adds this feature to a manager. `command` implements `strongroom sign-on`, and
`operator_verbs` implements `operator login` and `operator admit`. No other feature is required.

If this package is removed, nobody can sign on, but the core code still enforces these rules:

- A certificate obtained by sign-on cannot be renewed.
- A removed operator stays locked out.
- Sign-on is suspended after a restore.
- Operators who signed on through LDAP lose access, because their accounts are no longer checked
  (`cluster/control/duties/unchecked_people.py`).
"""
