"""`strongroom backup export`: extracts secrets from a backup, for another cluster or program.

This feature is not needed to verify or restore backups, and needs no other feature.
"""
