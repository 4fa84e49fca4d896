"""The hooks that come with Strongroom, for PostgreSQL, MariaDB and Redis.

After a restore, it also finds the PostgreSQL roles that it created for lost versions.
Hooks that are an operator's own programs or web services work without it (`cluster.hook`).
It needs no other feature.
"""
