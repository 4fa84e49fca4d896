"""The command `strongroom-agent doctor`, which checks how well a node protects secrets.

This optional feature does not depend on any other feature.
"""
