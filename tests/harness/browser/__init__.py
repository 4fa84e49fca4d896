"""Helpers that test the web UI with Chromium."""
