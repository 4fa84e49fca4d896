"""The declarations of the HTTP API, with one module for each type of resource.

Each module declares request bodies, responses and operations. The manager's routes, the command
line client, the web page, the OpenAPI file and docs/reference/api.md are all based on these
declarations. Start with `declaration.py`, then read `teams.py` as an example.
"""
