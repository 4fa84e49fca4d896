"""`strongroom lab`: the entry point of the package `strongroom.lab`, a part of this feature.

Needs the features `dev` and `ui`.
"""
