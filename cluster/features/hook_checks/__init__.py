"""`strongroom hook`: lists and tests hooks.

Hooks run without this feature, and it needs no other feature.
"""
