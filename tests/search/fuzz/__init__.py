"""Fuzzes every decoder: it may raise only declared errors, which must not quote the input."""
