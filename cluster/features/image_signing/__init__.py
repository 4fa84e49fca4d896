"""`strongroom image` and `operator signing-key`: the commands for signing container images.

These commands are only API clients. The manager's core verifies, stores and withdraws signatures,
and enforces signing policies. This feature needs no other feature.
"""
