"""Attacks, searches for leaked keys, and planted bugs."""
