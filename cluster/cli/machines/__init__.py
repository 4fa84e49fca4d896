"""The commands for managers and nodes: their membership, keys, certificates and status."""
