"""Rotations: replacing a credential without locking out the programs that use it.

A password lives in two places: in the store, and in the system that accepts it. So a hook first
makes that system accept the new password as well, then the programs switch, and only then is the
old password revoked. Each step is stored, so that another manager can continue.

    rotation              the state machine of one rotation; begin here
    queueing, schedules   when a rotation may start
    revocations           old versions that the other system may still accept
    retention             when the value of an old version may be removed
    holders               the programs and nodes for which a revocation waits
    lockouts              the programs for which a rotation waits before it begins
    reports               rotations and revocations as shown by `status` and the API
"""
