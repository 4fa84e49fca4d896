"""Debian's container registry on loopback, with its images in memory."""

import hashlib
import json
import os
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.clusters.running import Process, wait_until
from tests.harness.network.ports import find_free_ports

REGISTRY = Path(__file__).parents[3] / ".tools/registry/usr/bin/docker-registry"
_MANIFEST = "application/vnd.oci.image.manifest.v1+json"


def build_registry_config(address: str) -> str:
    """Return the configuration file of a registry at HOST:PORT."""
    return json.dumps({"version": "0.1", "storage": {"inmemory": {}}, "http": {"addr": address}})


@contextmanager
def running_registry(directory: Path) -> Iterator[str]:
    """Run an empty container registry, and yield its host:port."""
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    config = directory / "registry.yml"
    config.write_text(build_registry_config(address))
    argv = [str(REGISTRY), "serve", str(config)]
    process = Process("registry", argv, directory / "registry.log", {"PATH": os.defpath})
    process.start()
    try:
        wait_until(lambda: _send_request("GET", f"http://{address}/v2/"), "the registry responds")
        yield address
    finally:
        process.kill()


def push_image(address: str, repository: str, author: str) -> str:
    """Push an image without layers, and return its digest, which depends on `author`."""
    base = f"http://{address}/v2/{repository}"
    config = json.dumps({"author": author, "rootfs": {"type": "layers", "diff_ids": []}}).encode()
    digest = f"sha256:{hashlib.sha256(config).hexdigest()}"
    location = _send_request("POST", f"{base}/blobs/uploads/")["location"]
    _send_request("PUT", f"{location}&digest={digest}", config)
    described = {
        "mediaType": "application/vnd.oci.image.config.v1+json",
        "digest": digest,
        "size": len(config),
    }
    manifest = {"schemaVersion": 2, "mediaType": _MANIFEST, "config": described, "layers": []}
    headers = _send_request(
        "PUT", f"{base}/manifests/latest", json.dumps(manifest).encode(), _MANIFEST
    )
    return headers["docker-content-digest"]


def _send_request(
    method: str, url: str, body: bytes | None = None, kind: str = "application/octet-stream"
) -> dict[str, str]:
    request = urllib.request.Request(url, body, {"content-type": kind}, method=method)  # noqa: S310  # loopback
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(request, timeout=60) as response:
        return {name.lower(): value for name, value in response.headers.items()}
