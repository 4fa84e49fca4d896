"""Volumes that the images of each release wrote, with etcd 3.4, open in the images of today."""

import functools
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.running import wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
RELEASES = dict(
    re.findall(
        r"^set_up_release (\S+) (\w+)$",
        (REPOSITORY / "tools" / "setup_release.sh").read_text(),
        re.MULTILINE,
    )
)
MANAGERS = ("m1", "m2", "m3")

pytestmark = pytest.mark.extended


def compose(*words: str, release: str = "", stdin: str = "", check: bool = True) -> str:
    """Run docker-compose in today's checkout, or in that of a release."""
    place = {
        "COMPOSE_PROJECT_NAME": "upgraded",
        "STRONGROOM_DIRECTORY": f"../release-{release}" if release else ".",
    }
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
    """Return a manager's status once it shows all three as ready."""

    def ready() -> dict[str, Any]:
        status = fetch_status(manager).get("cluster") or {}
        states = [one["state"] for one in status.get("managers", ())]
        return status if states == ["ready"] * len(MANAGERS) else {}

    return wait_until(ready, f"{manager} shows three ready managers", 180)


def read_delivered(service: str, name: str) -> str:
    return compose("exec", "-T", "node1", "cat", f"/run/volumes/{service}/{name}")


@functools.cache
def build_release(release: str) -> None:
    """Build the images of a release from its own Dockerfile, under other names."""
    today = Path(os.environ["STRONGROOM_LAB"])
    tree = today.with_name(f"release-{release}")
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir()
    git = ["git", "-C", REPOSITORY, "archive", RELEASES[release]]
    archive = subprocess.run(git, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    etcd = Path(".tools/etcd-bookworm/usr/bin/etcd")
    (tree / etcd).parent.mkdir(parents=True)
    shutil.copy(REPOSITORY / etcd, tree / etcd)
    shutil.copytree(today / ".wheels", tree / ".wheels")
    # The few that today's lock has in another version; they are pure Python.
    have = {"==".join(wheel.name.split("-")[:2]) for wheel in (tree / ".wheels").iterdir()}
    pins = re.findall(r"^[\w-]+==\S+", (tree / "requirements.lock").read_text(), re.MULTILINE)
    if missing := [pin for pin in pins if pin.replace("-", "_") not in have]:
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
        subprocess.run([*pip, "--dest", tree / ".wheels", *missing], check=True)
    file = tree / "docker-compose.yml"
    file.write_text(file.read_text().replace("image: strongroom-", f"image: release-{release}-"))
    for service in ("m1", "bootstrap", "node1"):
        compose("build", "--quiet", service, release=release)


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest, images: None) -> Iterator[str]:
    """Return a release whose lab runs."""
    build_release(request.param)
    services = (*MANAGERS, "bootstrap", "operator", "node1", "node2")
    try:
        compose("up", "--detach", "--no-build", *services, release=request.param)
        bootstrap = compose("ps", "--all", "--quiet", "bootstrap").strip()
        waited = subprocess.check_output(["docker", "wait", bootstrap], timeout=600)
        assert waited.strip() == b"0", compose("logs", "bootstrap")
        yield request.param
    finally:
        compose("down", "--volumes", "--timeout", "0", release=request.param)


def test_managers_are_upgraded_in_turn_and_lose_nothing(release: str) -> None:
    assert wait_until_ready("m1")["engine"]["version"].startswith("3.4.")
    strongroom("secret", "create", "waiting", stdin="stored by the release")
    strongroom("secret", "create", "rotating", stdin="first")
    on_node1 = ("--constraint", "node.name==node1")
    strongroom("service", "create", "red", "--secret", "rotating", *on_node1)
    audit = strongroom("audit", "query", "--action", "secret.create", "--format", "json")

    for manager in MANAGERS:
        compose("up", "--detach", "--no-build", "--no-deps", manager)
        assert wait_until_ready(manager)["engine"]["version"].startswith("3.5.")
        strongroom("secret", "rotate", "rotating", stdin=f"after {manager}")
        assert read_delivered("red", "rotating") == f"after {manager}"
        if manager == MANAGERS[0]:  # while another one has 3.4, there is a way back
            compose("up", "--detach", "--no-build", "--no-deps", manager, release=release)
            assert wait_until_ready(manager)["engine"]["version"].startswith("3.4.")
            compose("up", "--detach", "--no-build", "--no-deps", manager)
            wait_until_ready(manager)

    assert strongroom("audit", "query", "--action", "secret.create", "--format", "json") == audit
    assert "waiting" in audit
    compose("up", "--detach", "--no-build", "--no-deps", "operator")
    strongroom("upgrade", "finish")
    # From the disks alone: no manager has the store in its memory then.
    key = compose("exec", "-T", "m1", "cat", "/run/unlock/key")
    compose("stop", *MANAGERS)
    compose("start", *MANAGERS)
    for manager in MANAGERS:
        wait_until(functools.partial(fetch_status, manager), f"{manager} is up", 180)
        compose("exec", "-T", manager, "strongroom", "unlock", "--detach", stdin=key)
    for manager in MANAGERS:
        findings = [one["why"] for one in wait_until_ready(manager)["findings"]]
        assert [why for why in findings if "etcd" in why] == []
    strongroom("service", "create", "blue", "--secret", "waiting", *on_node1)
    assert read_delivered("blue", "waiting") == "stored by the release"
    strongroom("secret", "rollback", "rotating")
    assert read_delivered("red", "rotating") == "after m2"
    strongroom("audit", "verify")
