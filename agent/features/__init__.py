"""The agent's optional features. Each has a folder of its own, which can be deleted.

Outside this package, only `agent/cli/features.py` refers to a feature by name.
"""
