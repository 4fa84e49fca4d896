"""Single sign-on: operators prove who they are by OpenID Connect or at a directory (`ldap/`).

`manager` attaches it to a manager. `command` is `strongroom sign-on`, and `operator_verbs` has
`operator login` and `operator admit`. It needs no other feature.
"""
