"""Runs every changing command twice in a row, as a script that is started again does."""
