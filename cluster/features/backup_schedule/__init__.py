"""Scheduled backups, which a manager creates at the interval set by `backup_every`.

This feature needs no other feature.
"""
