"""Serves a service's files to HashiCorp Vault clients, as a read-only KV store at `secret/`.

Each service has its own socket, which identifies the service. Vault tokens are therefore ignored,
and every login returns a dummy token that grants nothing.

If a file contains a JSON object, that object is returned as the Vault secret's data. Any other
content is returned as `{"value": ...}`. Source: Vault's HTTP API, KV secrets engine, versions 2 and
1.
"""

import json
import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

import msgspec

from strongroom.agent.workload.local_api import LocalApi
from strongroom.cluster.protocol import errors, vault_requests
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.undecodable import UNDECODABLE

MOUNT: Final = "secret"
_TOKEN_ROUTES: Final = frozenset({"auth/token/lookup-self", "auth/token/renew-self"})
_LOGIN: Final = re.compile(r"auth/.+/login(/.+)?")
"""Matches the login path of any Vault auth method, with or without a user name at the end."""
_HEALTH: Final = {
    "initialized": True,
    "sealed": False,
    "standby": False,
    "version": "1.15.6",  # of the API that is served here: clients compare it
    "cluster_name": "strongroom",
}
_LEADER: Final = {
    "ha_enabled": False,
    "is_self": False,
    "leader_address": "",
    "leader_cluster_address": "",
    "performance_standby": False,
    "performance_standby_last_remote_wal": 0,
}
_TOKEN: Final = {
    "id": "none",
    "policies": ["default"],
    "ttl": 0,  # never expires
    "renewable": False,
    "type": "service",
    "path": "socket",
}
_AUTH: Final = {
    **_TOKEN,
    "client_token": "none",
    "accessor": "none",
    "token_policies": ["default"],
    "metadata": {},
    "lease_duration": 0,
}
_ENVELOPE: Final = (
    b'{"data":%b,"request_id": "", "lease_id": "", "lease_duration": 0, "renewable": false, '
    b'"wrap_info": null, "warnings": null, "auth": %b}'
)

Response = tuple[int, SecretBytes]
"""An HTTP status code and a JSON response body."""


def handle_request(
    source: LocalApi, service: str, method: str, target: str, headers: vault_requests.Headers
) -> Response:
    """Respond to an HTTP request from a service's Vault client.

    `service` is the service's id, and `source` provides the service's files. `target` is the URL's
    path and query string.
    """
    if refusal := source.explain_refusal(service):
        return _errors(403, refusal)
    try:
        parts = urlsplit(target)
        path = unquote(parts.path).removeprefix("/v1/").strip("/")
        query = parse_qs(parts.query) if parts.query else {}
        vault_requests.refuse_unimplemented(headers, query)
        if path in _TOKEN_ROUTES or _LOGIN.fullmatch(path):
            return _data(_TOKEN, auth=_AUTH)
        if method not in {"GET", "HEAD", "LIST"}:
            return _errors(403, "this socket only reads; see `strongroom secret --help`")
        if vault_requests.is_list(method, query):
            return _list(source, service, path, query)
        return _read(source, service, path, query.get("version", ["0"])[0])
    except errors.NotFound, errors.PermissionDenied:
        return _errors(404)
    except errors.InvalidRequest as error:
        return _errors(400, error.message)
    except ValueError:
        return _errors(400, "the request's address is malformed")
    except errors.ClusterError as error:
        return _errors(503, error.message)


def _read(source: LocalApi, service: str, path: str, version: str) -> Response:
    match path.split("/"):
        case ["sys", "health"]:
            return _plain(_HEALTH)
        case ["sys", "init"]:
            return _plain({"initialized": True})
        case ["sys", "leader"]:
            return _plain(_LEADER)
        case ["sys", "seal-status"]:
            return _plain({**_HEALTH, "type": "shamir", "t": 1, "n": 1, "progress": 0})
        case ["sys", "internal", "ui", "mounts", str(mount), *_] if mount == MOUNT:
            return _data({"type": "kv", "path": f"{MOUNT}/", "options": {"version": "2"}})
        case [str(mount), "data", *name] if mount == MOUNT and name:
            found = _find_file(source, service, name)
            if int(version) not in {0, found.version}:
                raise errors.NotFound
            value = source.get(service, found.target)
            return _value(b'{"data":', value, b',"metadata":%b}' % _version_metadata(found))
        case [str(mount), "metadata", *name] if mount == MOUNT and name:
            return _data(_find_file(source, service, name).metadata)
        case [str(mount), *name] if mount == MOUNT and name:
            found = _find_file(source, service, name)
            return _value(b"", source.get(service, found.target), b"")
        case _:
            raise errors.NotFound


def _list(source: LocalApi, service: str, path: str, query: vault_requests.Query) -> Response:
    names = sorted({str(row["name"]) for row in source.ls(service)})
    if path not in {MOUNT, f"{MOUNT}/metadata"}:
        raise errors.NotFound
    return _data({"keys": vault_requests.select_page(names, query)})


class _File(NamedTuple):
    target: str
    version: int
    written_at: datetime

    @property
    def written(self) -> str:
        return self.written_at.isoformat().replace("+00:00", "Z")

    @property
    def times(self) -> Mapping[str, object]:
        return {"created_time": self.written, "deletion_time": "", "destroyed": False}

    @property
    def metadata(self) -> Mapping[str, object]:
        return {
            "versions": {str(self.version): self.times},
            "current_version": self.version,
            "oldest_version": self.version,
            "created_time": self.written,
            "updated_time": self.written,
            "max_versions": 0,
            "cas_required": False,
            "delete_version_after": "0s",
            "custom_metadata": None,
        }


def _find_file(source: LocalApi, service: str, path: Sequence[str]) -> _File:
    """Return the service's file that a Vault client asks for.

    `path` holds the segments of the Vault path. Strongroom's names cannot contain a slash, so
    `myapp/db` becomes `myapp.db`. If no file has that name, a secret or config with that name is
    used.
    """
    spec = source.find(service, ".".join(path))
    return _File(spec.target, spec.version, source.written_at(service, spec))


@lru_cache(maxsize=1_024)
def _version_metadata(file: _File) -> bytes:
    return json.dumps({**file.times, "version": file.version, "custom_metadata": None}).encode()


def _value(before: bytes, value: SecretBytes, after: bytes) -> Response:
    return _envelope(before + _as_object(value) + after)


def _as_object(value: SecretBytes) -> bytes:
    """Return `value` unchanged if it is a JSON object, or else wrapped as `{"value": ...}`."""
    content = value.reveal()
    try:
        if isinstance(msgspec.json.decode(content), dict):
            return content
    except UNDECODABLE:
        pass
    try:
        return b'{"value": %b}' % json.dumps(content.decode()).encode()
    except UnicodeDecodeError:
        return json.dumps({"value": b64encode(content).decode(), "encoding": "base64"}).encode()


def _data(data: Mapping[str, object], auth: Mapping[str, object] | None = None) -> Response:
    return _envelope(json.dumps(data).encode(), json.dumps(auth).encode())


def _envelope(data: bytes, auth: bytes = b"null") -> Response:
    return 200, SecretBytes(_ENVELOPE % (data, auth))


def _plain(fields: Mapping[str, object]) -> Response:
    return (200, SecretBytes(json.dumps(fields).encode()))


def _errors(status: int, *messages: str) -> Response:
    return (status, SecretBytes(json.dumps({"errors": messages}).encode()))
