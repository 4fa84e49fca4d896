"""`strongroom audit` and its routes, which search, verify, export and checkpoint the audit log.

Writing and trimming the log, and refusing a store that contradicts the log, are done by the
manager's core instead. The web page gets its audit entries from these routes. This feature needs no
other feature.
"""
