"""Runs services' programs, health checks and on-change commands in a sandbox."""
