"""Vault's API on the sockets of services and volumes. Needs no other feature."""

from strongroom.agent.features.vault_api.kv import handle_request

__all__ = ["handle_request"]
