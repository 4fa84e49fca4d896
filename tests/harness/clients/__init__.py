"""Client programs with which tests use the product and its secrets."""
