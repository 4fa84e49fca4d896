"""`strongroom doctor`: checks how well a manager and its machine protect secrets.

It needs no other feature.
"""
