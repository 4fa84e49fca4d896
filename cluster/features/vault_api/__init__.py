"""A Vault-compatible API for reading secret metadata. It depends on no other feature."""
