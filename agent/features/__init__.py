"""What the agent offers beyond its core: one folder each, which can be deleted.

Only `agent/cli/features.py` names a feature.
"""
