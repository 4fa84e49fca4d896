"""`strongroom doctor`: checks how well a manager and its machine protect secrets.

This feature needs no other feature.
"""
