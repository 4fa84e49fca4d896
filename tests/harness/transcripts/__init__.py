"""Runs transcripts: text files that show commands with their whole output."""
