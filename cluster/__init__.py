"""Strongroom's manager side: the encrypted store, identities, and the delivery of secrets."""
