"""`strongroom hook`: lists and tests hooks, which run without it. It needs no other feature."""
