"""Access to the operating system, shared by the manager and the agent.

This is the clock and randomness, durable files, memory and disk space, signals, and systemd.
Nothing here knows about a cluster. What the two programs say to each other is in `protocol`.
"""
