"""`strongroom backup export`: the values in a backup, for another cluster or program.

Backups are verified and restored without it. It needs no other feature.
"""
