"""`strongroom hook`: adds, lists, tests and removes hooks.

This feature is not needed to run hooks. It imports no other feature, but `add` and `rm` need
managers with `hook_programs`.
"""
