"""A renewal leaves intact the operator's files that a container has mounted one by one.

Such a mount, as by `docker run -v FILE:FILE`, keeps showing the old file after its replacement.
"""

import subprocess
from contextlib import ExitStack

import pytest

from tests.unit.cli.fixtures import (
    authority,
    build_client_context,
    build_enrolment_reply,
    context,
    files,
    home,
    manager,
    run,
)

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures of the commands

pytestmark = pytest.mark.needs_root


@pytest.fixture
def mount_file(tmp_path):
    """A function that bind-mounts one file, and returns the mount point."""
    with ExitStack() as mounts:

        def mount(path):
            target = tmp_path / f"mounted-{path.name}"
            target.touch()
            subprocess.run(["mount", "--bind", path, target], check=True)
            mounts.callback(subprocess.run, ["umount", target], check=True)
            return target

        yield mount


@pytest.mark.parametrize("name", ["lab.json", "key.pem"])
def test_mounted_context_or_bundle_is_intact_after_a_renewal_and_an_export(
    run, files, authority, manager, context, mount_file, tmp_path, name
):
    manager.on("GET /v1/authorities/control/anchors", (200, {"anchors": ["anchor\n"]}))
    manager.on(
        "POST /v1/renew",
        lambda sent: (200, build_enrolment_reply(authority, sent.json["csr"], manager.endpoint)),
    )
    export = ("context", "export", "--docker", str(tmp_path / "bundle"))
    assert run(*export).code == 0
    files.save(context._replace(renew_at=0))
    (path,) = (*files.directory.glob(name), *(tmp_path / "bundle").glob(name))
    before, mounted = path.read_bytes(), mount_file(path)

    assert run(*export).code == 0

    assert path.read_bytes() != before
    assert mounted.read_bytes() == before


@pytest.mark.parametrize("has_new_fallback", [False, True])
def test_mounted_fallback_context_is_intact_after_the_next_renewal(
    files, authority, context, home, mount_file, has_new_fallback
):
    """A renewal retains the old context as a fallback if the new certificate is not valid yet."""
    second, third = (build_client_context(authority, context.endpoints) for _ in range(2))
    files.save(second, context)
    (path,) = home.rglob("lab.previous")
    before, mounted = path.read_bytes(), mount_file(path)

    fallback = second if has_new_fallback else None
    files.save(third, fallback)

    assert files.load_previous("lab") == fallback
    assert mounted.read_bytes() == before
