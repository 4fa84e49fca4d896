"""A manager's own keys: its TLS certificate, its seal file and the root key."""
