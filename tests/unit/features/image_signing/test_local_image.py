"""Tests the warnings that are shown when a local container image is signed.

`tests/systems/new_docker` checks their advice against real Docker.
"""

import msgspec
import pytest

from strongroom.cluster.features.image_signing.local_image import LocalImage

ID, MANIFEST = "sha256:" + "a" * 64, "sha256:" + "b" * 64
PULLED = {"RepoTags": ["db:latest", "mirror:5000/db:latest"], "RepoDigests": [f"db@{MANIFEST}"]}
CONTAINERD = {"RepoTags": ["db:latest"], "RepoDigests": [f"db@{ID}"]}
PUSH, REBUILD = "docker push", "BUILDX_NO_DEFAULT_ATTESTATIONS=1"


def build_image_fields(kind):
    return CONTAINERD | {"Descriptor": {"mediaType": f"application/vnd.oci.image.{kind}.v1+json"}}


@pytest.mark.parametrize(
    ("name", "fields", "remedy"),
    [
        ("db", {"RepoTags": ["db:latest"], "RepoDigests": []}, PUSH),
        ("aaaa", {"RepoTags": None, "RepoDigests": None}, PUSH),
        ("mirror:5000/db", PULLED, PUSH),
        ("db", PULLED, ""),
        ("library/db:latest", PULLED, ""),
        ("aaaa", PULLED, ""),
        ("db", CONTAINERD, REBUILD),
        ("db", build_image_fields("index"), REBUILD),
        ("db", build_image_fields("manifest"), ""),
    ],
)
def test_image_signing_warns_only_if_the_image_needs_to_be_pushed_or_rebuilt(name, fields, remedy):
    warning = msgspec.convert({"Id": ID} | fields, LocalImage).signing_warning(name)
    assert remedy in warning
    assert bool(warning) == bool(remedy)
