"""`strongroom hook`: lists and tests hooks.

This feature is not needed to run hooks, and needs no other feature.
"""
