"""`strongroom completion`: the completion scripts for shells.

It needs no other feature.
"""
