"""Whether an account may be used, in the ways that each kind of server says it.

An account that has *ended* loses its certificates. An account that is only *blocked* retains them:
its password has expired, or wrong passwords locked it out, which anybody can cause.
Source: docs/design/directory-accounts.md.
"""
