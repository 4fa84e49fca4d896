"""`strongroom dev`: a temporary cluster on loopback, and a shell or command that uses it.

Needs the feature `ui`, and the agent's `dev`.
"""
