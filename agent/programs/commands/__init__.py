"""Runs health checks and on-change commands in the sandbox of their service."""
