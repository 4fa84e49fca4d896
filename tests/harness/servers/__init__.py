"""Servers that the product talks to: etcd, databases, directories and identity providers."""
