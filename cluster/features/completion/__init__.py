"""`strongroom completion`: the completion scripts for shells.

This feature needs no other feature.
"""
