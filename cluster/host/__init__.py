"""Operating system helpers, shared by the manager and the agent.

The package covers clocks, randomness, durable files, memory, disk space, signals and systemd. It
contains no cluster logic. The messages between manager and agent are defined in `protocol`.
"""
