"""Secrets and their versions.

A secret's value is never overwritten, because programs on many nodes cannot all switch at the same
moment. Each value is a numbered version, and a replaced version stays valid for a while.

    versions        the states of a version, and the changes between them; begin here
    generators      values that the manager makes, so that no person sees them
    references      which services use a secret, and so block its removal
    spare_values    how many earlier values a project may keep beyond its quota
    conditions      whether a task works, fails, or holds an old version
    version_uptake  whether a task has switched to a version
    last_good       the last version that worked, which outlasts the failures of newer ones
    leaks           why no rollback or pin brings a leaked or revoked version back
    ownership       whose services have a say in the rotation of a shared secret
    comparisons     who may ask whether a secret has a certain value, and how often
    imports         whether an imported entry is an edit, or a stale value
"""
