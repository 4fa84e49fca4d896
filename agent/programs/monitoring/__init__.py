"""Finds out whether each service is healthy, and whether a program uses its files."""
