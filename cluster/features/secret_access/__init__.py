"""`strongroom secret access`: a report of who can get or change a secret.

The rights themselves are in `control.policy`. It needs no other feature.
"""
