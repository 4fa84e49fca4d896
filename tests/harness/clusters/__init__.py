"""Whole clusters of real processes, and the ways in which tests use them."""
