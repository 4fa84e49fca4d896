"""Checks of how well a node protects secrets: `strongroom-agent doctor`. Needs no other feature."""
