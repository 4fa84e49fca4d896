"""What the manager and its command offer beyond the core: one folder each, which can be deleted.

Only `cluster/manager/features.py` and `cluster/cli/shared/features.py` name a feature.
"""
