"""The previous release's container lab keeps its data when upgraded as upgrade.md says."""

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.clusters.running import wait_until
from tests.harness.containers.example import EXAMPLE, LAB, run_on_host, run_successfully
from tests.harness.containers.machine import DockerHost
from tests.harness.containers.releases import REPOSITORY, unpack_previous_release
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.release.history import COMMITS, read_released_files

MANAGERS = ("m1", "m2", "m3")
WITH_EARLIER_VOLUMES = ("0.1.0", "0.2.0", "0.3.0")


def compose(*words: str, previous: bool = False, stdin: str = "", check: bool = True) -> str:
    """Run `docker-compose` and return its standard output. It runs in the current checkout, or with
    `previous` in one of the previous release.
    """
    checkout = unpack_previous_release() if previous else LAB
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
        return {fetch_status(manager).get("state")} & {"locked", "waiting", "serving"}

    if wait_until(read_final_state, f"{manager} has found its store", 180) == {"locked"}:
        compose("exec", "-T", manager, "strongroom", "unlock", "--detach", stdin=key)


def replace_manager(manager: str, key: str, *, previous: bool = False) -> None:
    """Recreate a manager's container from the current code or the previous release, and unlock it
    with `key`. Wait until the next manager may be replaced.
    """
    compose("up", "--detach", "--no-build", "--no-deps", manager, previous=previous)
    unlock_if_locked(manager, key)
    if previous:
        wait_until_ready(manager)
    elif manager == MANAGERS[-1]:
        assert wait_until_ready(manager)["format"] == NEWEST_FORMAT
    else:
        wait_until(
            lambda: fetch_status(manager).get("state") == "waiting", f"{manager} has caught up", 180
        )


def start_lab(*, previous: bool = False) -> None:
    compose("up", "--detach", "--no-build", previous=previous)
    bootstrap = compose("ps", "--all", "--quiet", "bootstrap").strip()
    waited = subprocess.check_output(["docker", "wait", bootstrap], timeout=600)
    assert waited.strip() == b"0", compose("logs", "bootstrap")


def use_earlier_volumes() -> None:
    """Create empty volumes with the names of 0.3.0, and name them in both checkouts' `.env`."""
    for name in yaml.safe_load((LAB / "lab/compose/earlier-volumes.yml").read_text())["volumes"]:
        run_successfully(
            f"docker volume create strongroom_{name.removeprefix('lab-')}", as_root=True
        )
    commands = "\n".join(read_page_commands("upgrade#a-lab-of-030-or-earlier"))
    for checkout in (LAB, unpack_previous_release()):
        run_successfully(commands, as_root=True, directory=checkout)


@pytest.fixture(params=[False, True], ids=["its volumes", "volumes of 0.3.0"])
def has_earlier_volumes(
    request: pytest.FixtureRequest, images: None, without_lab: None
) -> Iterator[bool]:
    """Start the previous release's lab, and yield whether its volumes have the names of 0.3.0.

    A lab that began with such a release keeps these names through every upgrade.
    """
    for service in ("m1", "bootstrap", "node1", "red"):
        compose("build", "--quiet", service, previous=True)
    try:
        if request.param:
            use_earlier_volumes()
        start_lab(previous=True)
        yield request.param
    finally:
        for checkout in (LAB, unpack_previous_release()):
            (checkout / ".env").unlink(missing_ok=True)
        DockerHost().remove()


@pytest.mark.parametrize("version", COMMITS)
def test_compose_volume_options_match_those_of_every_earlier_release(version: str) -> None:
    """Users keep their Docker volumes when they upgrade Strongroom. If a volume's options in our
    Compose files changed, Compose would refuse the existing volume or keep its old options.
    """
    files = ["docker-compose.yml", f"{EXAMPLE}/strongroom.yml"]
    if version not in WITH_EARLIER_VOLUMES:  # the example's file has become a link to this one
        files[1] = "packaging/small-cluster/strongroom.yml"
    for file, released in read_released_files(version, *files).items():
        then = yaml.safe_load(released)["volumes"]
        now = yaml.safe_load((REPOSITORY / file).read_text())["volumes"]
        assert [name for name in then.keys() & now.keys() if then[name] != now[name]] == []


def test_managers_are_upgraded_in_turn_and_lose_nothing(*, has_earlier_volumes: bool) -> None:
    assert wait_until_ready("m1")["format"] < NEWEST_FORMAT
    key = compose("exec", "-T", "m1", "cat", "/run/unlock/key")
    # An earlier lab has a volume strongroom_m1-data, and still is not taken for a small cluster.
    containers = "./small-cluster compose ps --quiet"
    assert run_successfully(containers, as_root=True).strip() == ""
    if has_earlier_volumes:
        named = run_on_host(f"STRONGROOM_PROJECT=strongroom {containers}", as_root=True)
        assert "is the lab" in named.stderr
    strongroom("secret", "create", "waiting", stdin="stored by the release")
    strongroom("secret", "create", "rotating", stdin="first")
    on_node1 = ("--constraint", "node.name==node1")
    strongroom("service", "create", "red", "--secret", "rotating", *on_node1)
    audit = strongroom("audit", "query", "--action", "secret.create", "--format", "json")

    for manager in MANAGERS:
        replace_manager(manager, key)
        strongroom("secret", "rotate", "rotating", stdin=f"after {manager}")
        assert read_delivered("red", "rotating") == f"after {manager}"
        if manager == MANAGERS[0]:  # while another one runs the release, there is a way back
            replace_manager(manager, key, previous=True)
            replace_manager(manager, key)

    assert strongroom("audit", "query", "--action", "secret.create", "--format", "json") == audit
    assert "waiting" in audit
    start_lab()
    wait_until(lambda: read_delivered("red", "rotating") == "after m3", "red has its file", 180)
    finished = json.loads(strongroom("upgrade", "finish", "--format", "json"))
    assert finished == {"format": NEWEST_FORMAT, "changed": False}
    # From the release's volumes alone. The lab's clean-up leaves those with the earlier names.
    compose("down", *(["--volumes"] if has_earlier_volumes else []))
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
