"""`strongroom events` and `/v1/events`, which show who changed which objects.

This feature needs no other feature.
"""
