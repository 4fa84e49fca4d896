"""Runs every state-changing command twice in a row, as a restarted script would."""
