"""The web UI's view functions, which turn API responses into template variables.

There is one module for each type of object, such as secrets or nodes.
"""
