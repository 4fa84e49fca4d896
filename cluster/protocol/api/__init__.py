"""The HTTP API, declared once: a module for each noun, with its bodies, responses and operations.

The manager's routes, the command, the web page, the OpenAPI file and docs/reference/api.md all come
from these declarations. Start with `declaration.py`, then read `teams.py` as an example.
"""
