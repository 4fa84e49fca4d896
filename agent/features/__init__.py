"""The agent's optional features. Each has a folder of its own, which can be deleted.

Only `agent/cli/features.py` names a feature.
"""
