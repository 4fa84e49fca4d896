"""`strongroom audit` and its routes, which search, verify, export and checkpoint the audit log.

The web page gets its audit entries from these routes. This feature needs no other feature.

The manager's core writes and trims the log even without this feature. The core also refuses a store
that contradicts the log.
"""
