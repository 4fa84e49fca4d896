"""Single sign-on: operators prove who they are by OpenID Connect or at a directory (`ldap/`).

`manager` attaches it to a manager. `command` is `strongroom sign-on`, and `operator_verbs` has
`operator login` and `operator admit`. It needs no other feature.

Without it nobody signs on. The core still refuses to renew a person's certificate, keeps removed
people out, suspends the settings after a restore, and ends the access of a connected directory's
people (`cluster/control/duties/unchecked_people.py`).
"""
