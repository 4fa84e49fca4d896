"""The metadata of secrets in the form of Vault's API. It needs no other feature."""
