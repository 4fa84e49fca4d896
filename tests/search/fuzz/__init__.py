"""Fuzz tests for all decoders.

A decoder may raise only the exceptions declared for it, and their messages must not quote the
input.
"""
