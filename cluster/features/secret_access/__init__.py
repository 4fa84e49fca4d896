"""`strongroom secret access`: a report of who can get or change a secret.

The access rules themselves are in `control.policy`. This feature depends on no other feature.
"""
