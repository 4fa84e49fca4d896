"""Determines whether an account may be used, for each kind of directory server.

An account that has *ended* loses its certificates. An account that is only *blocked* retains them:
its password has expired, or wrong passwords locked it out, which anybody can cause.
Source: docs/design/directory-accounts.md.
"""
