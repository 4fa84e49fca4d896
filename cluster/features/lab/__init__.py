"""`strongroom lab`: the way into the package `strongroom.lab`, which goes with this feature.

Needs the features `dev` and `ui`.
"""
