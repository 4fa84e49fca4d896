"""A Vault-compatible HTTP API, served on the agent's socket for each service and Docker volume.

This optional feature does not depend on any other feature.
"""

from strongroom.agent.features.vault_api.kv import handle_request

__all__ = ["handle_request"]
