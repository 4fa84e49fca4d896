"""Plugins for pytest, which tests/conftest.py registers."""
