"""The built-in hooks, which change passwords in PostgreSQL, MariaDB and Redis.

After a restore, this feature also finds PostgreSQL roles whose secret versions the backup lacks.
Custom hooks (programs or web services) are run by `cluster.hook`, and do not need this feature.
This feature needs no other feature.
"""
