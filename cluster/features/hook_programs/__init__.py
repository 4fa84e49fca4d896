"""The hooks that come with Strongroom, for PostgreSQL, MariaDB and Redis.

Hooks that are an operator's own programs or web services work without it (`cluster.hook`).
It needs no other feature.
"""
