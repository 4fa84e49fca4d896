"""`strongroom events` and `/v1/events`: who changed which objects. It needs no other feature."""
