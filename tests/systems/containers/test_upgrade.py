"""Each release's container lab keeps its data when upgraded as docs/how-to/upgrade.md says."""

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from strongroom.cluster.seal.keyring import NEWEST_FORMAT
from tests.harness.clusters.running import wait_until
from tests.harness.containers.example import EXAMPLE, LAB, run_on_host, run_successfully
from tests.harness.containers.machine import DockerHost
from tests.harness.containers.releases import (
    NEWEST,
    OLDER,
    RELEASES,
    REPOSITORY,
    WITH_ETCD_3_4,
    unpack_release,
)
from tests.harness.documentation.how_to_pages import read_page_commands

MANAGERS = ("m1", "m2", "m3")
WITH_EARLIER_VOLUMES = ("0.1.0", "0.2.0", "0.3.0")


def compose(*words: str, release: str = "", stdin: str = "", check: bool = True) -> str:
    """Run `docker-compose` and return its standard output. It runs in a checkout of the Strongroom
    version `release` if given, or else in the current checkout.
    """
    checkout = unpack_release(release) if release else LAB
    place = {"STRONGROOM_DIRECTORY": os.path.relpath(checkout, LAB)}
    done = subprocess.run(
        ["docker-compose", *words],
        input=stdin,
        env=os.environ | place,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    assert done.returncode == 0 or not check, f"{words}\n{done.stdout}{done.stderr}"
    return done.stdout


def strongroom(*words: str, stdin: str = "") -> str:
    return compose("exec", "-T", "operator", "strongroom", *words, stdin=stdin)


def fetch_status(manager: str) -> dict[str, Any]:
    words = ("exec", "-T", manager, "strongroom", "status", "--admin-socket", "--format", "json")
    return json.loads(compose(*words, check=False) or "{}")


def wait_until_ready(manager: str) -> dict[str, Any]:
    """Wait until `manager` reports that all three managers are ready, and return the cluster status
    that it reported.
    """

    def ready() -> dict[str, Any]:
        status = fetch_status(manager).get("cluster") or {}
        states = [row["state"] for row in status.get("managers", ())]
        return status if states == ["ready"] * len(MANAGERS) else {}

    return wait_until(ready, f"{manager} shows three ready managers", 180)


def read_delivered(service: str, name: str) -> str:
    return compose("exec", "-T", service, "cat", f"/run/secrets/{name}", check=False)


def unlock_if_locked(manager: str, key: str) -> None:
    def read_final_state() -> set[str]:
        return {fetch_status(manager).get("state")} & {"locked", "serving"}

    if wait_until(read_final_state, f"{manager} has found its store", 180) == {"locked"}:
        compose("exec", "-T", manager, "strongroom", "unlock", "--detach", stdin=key)


def replace_manager(manager: str, key: str, release: str = "") -> str:
    """Recreate a manager's container from the Strongroom version `release` (by default the current
    code), and unlock it with `key`. Return the version of etcd that the manager then runs.
    """
    compose("up", "--detach", "--no-build", "--no-deps", manager, release=release)
    unlock_if_locked(manager, key)
    return wait_until_ready(manager)["engine"]["version"]


def start_lab(release: str = "") -> None:
    compose("up", "--detach", "--no-build", release=release)
    bootstrap = compose("ps", "--all", "--quiet", "bootstrap").strip()
    waited = subprocess.check_output(["docker", "wait", bootstrap], timeout=600)
    assert waited.strip() == b"0", compose("logs", "bootstrap")


@pytest.fixture(params=[NEWEST, *OLDER])
def release(request: pytest.FixtureRequest, images: None, without_lab: None) -> Iterator[str]:
    """Start the Docker Compose demo cluster of an earlier Strongroom release, and yield that
    release's version number.
    """
    for service in ("m1", "bootstrap", "node1", "red"):
        compose("build", "--quiet", service, release=request.param)
    try:
        start_lab(request.param)
        yield request.param
    finally:
        (LAB / ".env").unlink(missing_ok=True)
        DockerHost().remove()


@pytest.mark.parametrize("version", RELEASES)
def test_compose_volume_options_match_those_of_every_earlier_release(version: str) -> None:
    """Users keep their Docker volumes when they upgrade Strongroom. If a volume's options in our
    Compose files changed, Compose would refuse the existing volume or keep its old options.
    """
    git = ["git", "-C", REPOSITORY]
    files = ["docker-compose.yml", f"{EXAMPLE}/strongroom.yml"]
    if version not in WITH_EARLIER_VOLUMES:  # the example's file has become a link to this one
        files[1] = "packaging/small-cluster/strongroom.yml"
    listing = [*git, "ls-tree", "--name-only", RELEASES[version], *files]
    for file in subprocess.check_output(listing, text=True).split():
        released = subprocess.check_output([*git, "show", f"{RELEASES[version]}:{file}"])
        then = yaml.safe_load(released)["volumes"]
        now = yaml.safe_load((REPOSITORY / file).read_text())["volumes"]
        assert [name for name in then.keys() & now.keys() if then[name] != now[name]] == []


def test_managers_are_upgraded_in_turn_and_lose_nothing(release: str) -> None:
    old_etcd = "3.4." if release in WITH_ETCD_3_4 else "3.5."
    created = wait_until_ready("m1")
    assert created["engine"]["version"].startswith(old_etcd)
    old_format = created.get("format", 1)  # 0.1.0 does not name it
    key = compose("exec", "-T", "m1", "cat", "/run/unlock/key")
    # An earlier lab has a volume strongroom_m1-data, and still is not taken for a small cluster.
    containers = "./small-cluster compose ps --quiet"
    assert run_successfully(containers, as_root=True).strip() == ""
    if release in WITH_EARLIER_VOLUMES:
        named = run_on_host(f"STRONGROOM_PROJECT=strongroom {containers}", as_root=True)
        assert "is the lab" in named.stderr
    strongroom("secret", "create", "waiting", stdin="stored by the release")
    strongroom("secret", "create", "rotating", stdin="first")
    on_node1 = ("--constraint", "node.name==node1")
    strongroom("service", "create", "red", "--secret", "rotating", *on_node1)
    audit = strongroom("audit", "query", "--action", "secret.create", "--format", "json")

    if release in WITH_EARLIER_VOLUMES:
        commands = read_page_commands("upgrade#a-lab-of-030-or-earlier")
        run_successfully("\n".join(commands), as_root=True, directory=LAB)
    for manager in MANAGERS:
        assert replace_manager(manager, key).startswith("3.5.")
        strongroom("secret", "rotate", "rotating", stdin=f"after {manager}")
        assert read_delivered("red", "rotating") == f"after {manager}"
        if manager == MANAGERS[0]:  # while another one runs the release, there is a way back
            assert replace_manager(manager, key, release).startswith(old_etcd)
            replace_manager(manager, key)

    assert strongroom("audit", "query", "--action", "secret.create", "--format", "json") == audit
    assert "waiting" in audit
    start_lab()
    wait_until(lambda: read_delivered("red", "rotating") == "after m3", "red has its file", 180)
    finished = json.loads(strongroom("upgrade", "finish", "--format", "json"))
    assert finished == {"format": NEWEST_FORMAT, "changed": old_format < NEWEST_FORMAT}
    # From the release's volumes alone. The lab's clean-up leaves those with the earlier names.
    compose("down", *(["--volumes"] if release in WITH_EARLIER_VOLUMES else []))
    start_lab()
    for manager in MANAGERS:
        unlock_if_locked(manager, key)
    wait_until(lambda: read_delivered("red", "rotating") == "after m3", "red has its file", 180)
    for manager in MANAGERS:
        findings = [finding["why"] for finding in wait_until_ready(manager)["findings"]]
        assert [why for why in findings if "etcd" in why] == []
    strongroom("service", "create", "blue", "--secret", "waiting", *on_node1)
    assert read_delivered("blue", "waiting") == "stored by the release"
    strongroom("secret", "rollback", "rotating")
    assert read_delivered("red", "rotating") == "after m2"
    strongroom("audit", "verify")
