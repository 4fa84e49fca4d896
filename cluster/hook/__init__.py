"""Hooks: programs and web services that update a rotated credential in an external system."""
