"""Runs the README's commands unchanged, as an ordinary user with rootless Docker.

The containers see a /proc/swaps with one device, as on most laptops.
"""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from tests.harness.clusters.dev import Terminal, User
from tests.harness.documentation.how_to_pages import ROOT, read_page_commands

CLONE = Path(os.environ.get("STRONGROOM_LAB", ""))
README = (ROOT / "README.md").read_text()
DEMO, LAB = re.findall(r"(?m)^docker compose run .*$", README)
(ANY_ENGINE,) = re.findall(r"With rootless Docker.*? run `(.*?)`", README)
SMALL_CLUSTER, *_ = read_page_commands("compose#move-a-projects-passwords")
SMALL_CLUSTER = SMALL_CLUSTER.replace("/mnt/usb", "~")  # this user has no USB stick
*_, BOARD, _, LESSON, _ = read_page_commands("teach-a-class")
SMALL_SETTINGS = "docs/examples/compose/.env"
WITHOUT_INFO = '[ "$1" = info ] || exec /usr/bin/docker "$@"'
SWAPS = "Filename Type Size Used Priority\n/swapfile file 2097148 0 -2\n"
FILES = {"red": "red-password", "blue": "password", "twitter": "api-credential"}
TIMEOUT_S = 1200


def enter(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["as-user", "bash", "-o", "pipefail", "-ec", script],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def ok(script: str) -> str:
    done = enter(script)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def enter_at_terminal(place: Path, command: str, last_words: str) -> int:
    """Run a command as the unprivileged test user on a pseudo-terminal. Wait until it prints the
    text `last_words` and exits, and return its exit code.
    """
    words = ("as-user", "bash", "-c", command)
    with closing(Terminal(User(place, place), *words, env=dict(os.environ))) as terminal:
        terminal.read_until(last_words, TIMEOUT_S)
        return terminal.process.wait(TIMEOUT_S)


def run_in_service(service: str, command: str) -> str:
    return ok(f"docker compose exec -T {service} {command}")


def read_digests() -> dict[str, str]:
    """Return the SHA-256 digest of each service's secret file; fail if a file is empty."""
    script = "sh -c 'test -s {0} && sha256sum {0}'"
    return {
        name: run_in_service(name, script.format(f"/run/secrets/{FILES[name]}")) for name in FILES
    }


def list_objects() -> list[str]:
    kinds = ("image ls", "ps --all", "volume ls", "network ls")
    return [ok(f"docker {kind} --quiet | sort") for kind in kinds]


def mock_swap(*services: str) -> None:
    (CLONE / "swaps").write_text(SWAPS)
    mounts = {service: {"volumes": ["./swaps:/proc/swaps:ro"]} for service in services}
    (CLONE / "docker-compose.override.yml").write_text(yaml.safe_dump({"services": mounts}))


def simulate_pull(*files: str) -> str:
    """Simulate a `git pull` by appending a comment with a random word to each source file. Return
    that word, by which a test can recognise the updated code.
    """
    word = f"pulled-{os.urandom(4).hex()}"
    ok("\n".join(f"echo '# {word}' >> {file}" for file in files))
    return word


@pytest.fixture(autouse=True)
def _fresh_settings() -> Iterator[None]:
    assert "name=rootless" in ok("docker info --format '{{.SecurityOptions}}'")
    yield
    ok("docker compose --profile '*' down --volumes --timeout 0")
    ok(f"rm -f .env docker-compose.override.yml {SMALL_SETTINGS}")


def test_small_cluster_refuses_rootless_docker_before_creating_anything() -> None:
    before = list_objects()
    refused = enter(SMALL_CLUSTER)
    assert refused.returncode == 1
    assert "rootless" in refused.stderr

    # An engine in an unprivileged container has the same limits, and does not call itself rootless.
    ok(f"mkdir -p ~/bin; echo '{WITHOUT_INFO}' > ~/bin/docker; chmod +x ~/bin/docker")
    refused = enter(f"{ANY_ENGINE}; PATH=~/bin:$PATH {SMALL_CLUSTER}")
    assert refused.returncode == 1
    assert list_objects() == before
    advice = re.findall(r"add the line (\S+) to (\S+)", refused.stderr)
    assert len(advice) == 2, refused.stderr
    ok("\n".join(f"echo {line} >> {file}" for line, file in advice))
    compose = "STRONGROOM_PROJECT=small packaging/small-cluster/small-cluster compose"
    ok(f"{compose} run --build --rm m1 true; {compose} down --volumes")


def test_demo_recovers_from_a_failed_start_and_rebuilds_after_git_pull(tmp_path: Path) -> None:
    mock_swap("m1", "m2", "m3", "node1", "node2")
    ok("printf STRONGROOM_PAGE=8001 > .env")
    failed = enter(DEMO)
    assert failed.returncode != 0
    assert re.search("noswap|rlimit", failed.stderr), failed.stderr

    ok(f"{ANY_ENGINE}; {ANY_ENGINE}; {DEMO}")
    first = read_digests()
    assert run_in_service("node1", "cat /proc/swaps") == SWAPS
    assert "node1 are weakly protected" in run_in_service("operator", "strongroom status")
    run_in_service("operator", "strongroom secret rotate red-password --generate password")
    rotated = read_digests()
    assert [rotated[name] == first[name] for name in FILES] == [False, True, True]
    ok(ANY_ENGINE)
    assert read_digests() == rotated

    # A start that fails over a lab with data. Compose would ask about the volumes at a terminal.
    ok("docker compose down; rm .env")
    ok("docker volume rm $(docker volume ls --quiet | grep -E -- '-(run|unlock|secrets)$')")
    assert enter(DEMO.replace(" --build", "")).returncode != 0
    assert enter_at_terminal(tmp_path, f"{ANY_ENGINE} && {DEMO}", "The lab is running") == 0
    assert read_digests()["red"] == rotated["red"]
    assert read_digests()["blue"] == rotated["blue"]

    word = simulate_pull("cluster/host/system.py", "lab/apps/red.py")
    ok(DEMO)
    for service in ("m1", "m2", "m3", "operator", "node1", "node2"):
        assert word in run_in_service(
            service, "cat /opt/strongroom/lib/strongroom/cluster/host/system.py"
        )
    assert word in run_in_service("red", "cat /app/red.py")
    assert read_digests()["red"] == rotated["red"]


def test_classroom_containers_run_on_rootless_docker_without_configuration() -> None:
    mock_swap("lab", "lesson")
    secret = (
        "strongroom dev -- sh -ec 'printf hunter2 | strongroom secret create db;"
        " strongroom service create web --secret db; cat $STRONGROOM_DEV/secrets/web/db'"
    )
    ok(f"{LAB} true")
    word = simulate_pull("cluster/host/system.py")
    assert word in ok(
        f"{LAB} sh -c 'cat /opt/lab/lib/*/site-packages/strongroom/cluster/host/system.py'"
    )
    assert "hunter2" in ok(f"{LAB} {secret}")
    assert "hunter2" in ok(f"{LESSON} {secret}")

    board = ok(BOARD.replace(" run ", " run --detach ")).split()[-1]
    (state,) = json.loads(ok(f"docker inspect {board}"))
    ok(f"docker rm --force {board}")
    assert state["State"]["Running"]

    # A student with the trainer's image needs no source, and so no network either.
    ok("mv Dockerfile Dockerfile.away")
    done = enter(f"{LESSON} true")
    ok("mv Dockerfile.away Dockerfile")
    assert done.returncode == 0, done.stderr
