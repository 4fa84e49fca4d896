"""Compares the managers' clocks, so that one wrong clock does no harm."""
