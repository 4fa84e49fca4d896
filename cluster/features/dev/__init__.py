"""`strongroom dev`: a temporary cluster on loopback, and a shell or command that uses it.

This feature needs the `ui` feature, and the agent's `dev` feature.
"""
