"""Backups of the whole store: the file format, its keys, and creating and verifying backups."""
