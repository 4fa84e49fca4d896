"""`strongroom audit` and its routes: searches, verdicts, exports and signed checkpoints.

The core writes the audit, trims it, and refuses a store that contradicts it. The web page gets its
audit entries from these routes. It needs no other feature.
"""
