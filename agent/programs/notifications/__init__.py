"""Tells programs that their files changed, and the managers which programs still use old ones."""
