"""The `strongroom lab` command, which runs the code in the package `strongroom.lab`.

That package is part of this feature. The feature depends on the features `dev` and `ui`.
"""
