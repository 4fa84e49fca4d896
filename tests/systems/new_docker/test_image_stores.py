"""Signed images on Docker's classic image store and on containerd's.

A rebuild or pull works unless `image sign` warned of it, and then the warning's remedy works.
"""

import json
import os

import pytest

from tests.harness.containers.machine import HOME, ROOT
from tests.harness.registry import REGISTRY
from tests.harness.running import wait_until

ADDRESS = "127.0.0.1:5018"
CONTAINERD_STORE = ROOT / "etc/containerd-store"
STABLE = "BUILDX_NO_DEFAULT_ATTESTATIONS=1"
DOCKERFILE = 'FROM scratch\nADD programs.tar /\nCMD ["/bin/sleep", "3000"]\n'
COMPOSE = """\
services:
  shop:
    build: .
    image: built
    container_name: shop
    network_mode: none
    stop_grace_period: 0s
    volumes: ["web:/run/secrets"]
volumes:
  web: {external: true}
"""
UP = "docker compose up -d --build"


@pytest.fixture(scope="module")
def site(machine):
    """Give a machine whose service `web` needs a signature, and a project with a small image."""
    storage = {"filesystem": {"rootdirectory": f"{HOME}/registry"}}
    registry = {"version": "0.1", "storage": storage, "http": {"addr": ADDRESS}}
    (machine.directory / "registry.yml").write_text(json.dumps(registry))
    (machine.directory / "Dockerfile").write_text(DOCKERFILE)
    (machine.directory / "compose.yml").write_text(COMPOSE)
    machine.ok(
        f"docker run --rm --network none {os.environ['BASE_IMAGE']} sh -c"
        """ 'tar -ch /bin/cat /bin/sleep $(ldd /bin/cat | grep -o "/[^ ]*")' >programs.tar\n"""
        "strongroom operator add alice --role member --output alice.token\n"
        "strongroom operator enrol --context alice --manager 127.0.0.1:7444"
        " --token-file alice.token\n"
        "strongroom team create release --member alice\n"
        "ssh-keygen -q -t ed25519 -N '' -f alice\n"
        "strongroom --context alice operator signing-key add alice.pub\n"
        "printf value | strongroom secret create key -\n"
        "strongroom service create web --secret key --signed-by release\n"
        "docker volume create --driver strongroom web"
    )
    yield machine
    CONTAINERD_STORE.unlink(missing_ok=True)
    machine.remove()


def boot_with(site, store):
    site.ok("docker ps -aq | xargs -r docker rm -f")
    CONTAINERD_STORE.unlink(missing_ok=True)
    if store == "containerd":
        CONTAINERD_STORE.touch()
    site.power_cut()
    assert ("io.containerd.snapshotter" in site.ok("docker info")) == (store == "containerd")
    site.unlock()
    site.ok(f"setsid -f {REGISTRY} serve registry.yml </dev/null &>registry.log")
    wait_until(lambda: site.ok(f"ss -Htl src {ADDRESS}"), "the registry")


def sign(site, image):
    """Return the warnings."""
    return site.ok(f"strongroom --context alice image sign {image} --ssh-key alice 2>&1 >/dev/null")


def read_with(site, image):
    return site.run(
        f"docker run --rm --network none -v web:/run/secrets {image} cat /run/secrets/key"
    )


def wait_for_admission(site, image):
    wait_until(lambda: read_with(site, image).stdout == "value", f"{image} gets the secret")


def build(site, name):
    image = f"{ADDRESS}/{name}"
    site.ok(f"docker build --label name={name} -t {image} .")
    return image


@pytest.mark.parametrize(("store", "setting"), [("classic", ""), ("containerd", STABLE)])
def test_unchanged_rebuild_keeps_the_container(site, store, setting):
    boot_with(site, store)
    site.ok(f"{setting} docker compose build")
    assert STABLE not in sign(site, "built")
    wait_for_admission(site, "built")
    site.ok(f"{setting} {UP}")
    started = site.state("shop")["StartedAt"]
    site.ok(f"{setting} {UP}")
    assert site.state("shop")["StartedAt"] == started
    assert site.ok("docker exec shop cat /run/secrets/key") == "value"


def test_rebuild_with_an_attestation_is_refused_as_the_warning_said(site):
    boot_with(site, "containerd")
    site.ok("docker compose build")
    assert STABLE in sign(site, "built")
    wait_for_admission(site, "built")
    assert "not signed by team release" in site.run(UP).stderr


def test_pull_from_the_other_store_works_unless_signing_warned(site):
    boot_with(site, "classic")
    early, again = build(site, "signed-early"), build(site, "signed-again")
    for image in (early, again):
        assert "`docker push`, then sign again" in sign(site, image)
        site.ok(f"docker push {image}")
    assert sign(site, again) == ""

    boot_with(site, "containerd")
    wait_for_admission(site, again)
    assert "not signed by team release" in read_with(site, early).stderr
    back = build(site, "from-containerd")
    assert "docker push" not in sign(site, back)
    site.ok(f"docker push {back}")

    boot_with(site, "classic")
    wait_for_admission(site, back)
