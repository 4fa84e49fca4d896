"""Serves secret names, labels and versions to `vault kv list` and `vault kv metadata get`.

These routes use the same code and authorisation as `/v1/secrets`, and never return a secret's
value. Source: Vault's HTTP API, KV secrets engine, version 2.
"""

from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qs

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol import vault_requests
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.errors import ClusterError, NotFound, PermissionDenied, Unavailable

_MOUNT: Final = {"type": "kv", "path": "secret/", "options": {"version": "2"}}
_METADATA_ONLY: Final = (
    "operators read only metadata here; a value goes to a service's socket, and "
    "`strongroom secret` changes one"
)


def routes(edge: Edge, secrets: Secrets) -> Router:
    """Return the routes that the `vault` CLI calls for a KV engine mounted at `secret/`."""
    router = Router(in_schema=False)

    async def respond(request: Request) -> Response:
        """Handle a request, and return its result or error in Vault's format."""
        try:
            principal = await edge.principal(request)
        except Unavailable as error:
            return json_response({"errors": [error.message]}, error.status)
        try:
            data = _read(secrets, principal, request)
        except ClusterError as error:
            messages = [] if isinstance(error, NotFound) else [error.message]
            return json_response({"errors": messages}, error.status)
        return json_response({"data": data}, 200)

    methods = ["GET", "LIST", "POST", "PUT", "PATCH", "DELETE"]
    router.add_api_route("/v1/secret/{path:path}", respond, methods=methods)
    router.add_api_route("/v1/sys/internal/ui/mounts/{path:path}", respond, methods=["GET"])
    return router


def _read(secrets: Secrets, principal: Principal, request: Request) -> Mapping[str, object]:
    secrets.list(principal, Paging(limit=1))  # refuses all who may not list secrets
    query = parse_qs(request.scope["query_string"].decode("latin-1"))
    vault_requests.refuse_unimplemented(request.headers.raw, query)
    method = "GET" if request.method == "LIST" else request.method
    is_list = vault_requests.is_list(request.method, query)
    match method, request.url.path.strip("/").split("/")[1:]:
        case "GET", ["sys", "internal", "ui", "mounts", "secret", *_]:
            return _MOUNT
        case "GET", ["sys", *_]:
            raise PermissionDenied("the only mount is secret/")
        case "GET", ["secret", "metadata"]:
            names = secrets.list_names(principal, after=query.get("after", [""])[0])
            return {"keys": vault_requests.select_page(names, query)}
        case "GET", ["secret", "metadata", *_] if is_list:
            raise NotFound  # there are no folders
        case "GET", ["secret", "metadata", *name]:
            return _metadata(secrets.inspect(principal, ".".join(name)))
        case _:
            raise PermissionDenied(_METADATA_ONLY)


def _metadata(secret: Secret) -> Mapping[str, object]:
    versions = secret["versions"]
    return {
        "versions": {
            str(version["number"]): {
                "created_time": version["created_at"],
                "deletion_time": "",
                "destroyed": version["value"] == "destroyed",
            }
            for version in versions
        },
        "current_version": next(
            (version["number"] for version in versions if version["state"] == "primary"), 0
        ),
        "oldest_version": min(version["number"] for version in versions),
        "created_time": secret["created_at"],
        "updated_time": secret["updated_at"],
        "custom_metadata": secret["labels"],
    }
