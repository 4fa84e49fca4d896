"""Runs the commands of docs/tutorial/compose.md and those that the demo suggests."""

import json
import re
import shlex
from concurrent.futures import ThreadPoolExecutor

from tests.harness.containers import demo_claims
from tests.harness.containers.browser import ADDRESS, OPEN
from tests.harness.containers.demo_claims import VOLUMES, read_log, run_in_lab_container
from tests.harness.containers.example import (
    HOME,
    LAB,
    ROOT,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.documentation.how_to_pages import read_page_commands

PAGE = "../tutorial/compose"
LAB_KEY = ROOT / HOME.lstrip("/") / "strongroom-lab.key"
CONTAINERS = {
    ("node1", "red", "red-password"): "red",
    ("node2", "red", "red-password"): "red-node2",
    ("node1", "blue", "blue-password"): "blue",
    ("node2", "twitter", "twitter-credential"): "twitter",
}
"""The container for each (node, service, secret) of the demo's summary."""
SCREEN_LINES = 24


def follow_section(section: str) -> str:
    """Run the commands of a section of the tutorial, and return their output."""
    return run_successfully("\n".join(read_page_commands(f"{PAGE}#{section}")), directory=LAB)


def list_keys_on_disk() -> list[str]:
    """Return the lab's volumes on disk that hold an unlock key."""
    files = (file for file in VOLUMES.glob("strongroom_lab-*/**/*") if file.is_file())
    small = (file for file in files if file.stat().st_size < 4096)
    return [file.relative_to(VOLUMES).parts[0] for file in small if b"SRUNLK-" in file.read_bytes()]


def list_commands(text: str) -> list[str]:
    """Return the suggested commands in the output of the `demo` or `bootstrap` container."""
    return re.findall(r"(?m)(?:^|bootstrap: )  ((?:docker|\().*?)\r?$", text)


def count_ready_managers() -> int:
    status = json.loads(run_in_lab_container("operator", "strongroom status --format json"))
    return [manager["state"] for manager in status["managers"]].count("ready")


def wait_for_log(container: str, text: str) -> None:
    wait_until(lambda: text in read_log(container), f"{container} logs {text!r}")


def check_last_screen(output: str) -> dict[str, str]:
    """Check the demo's final summary against the containers; return each secret file's digest."""
    screen = output[output.index("The lab is running") :]
    assert len(screen.splitlines()) < SCREEN_LINES
    rows = re.findall(r"(?m)^  (\w+) +(\w+) +holds (\S+) +version (\d+) +(\S+)", screen)
    digests = {}
    for node, service, secret, version, file in rows:
        container = CONTAINERS[node, service, secret.rstrip("-0123456789")]  # a swap numbers it
        demo_claims.assert_no_value_in(output, run_in_lab_container(container, f"cat {file}"))
        digests[container] = run_in_lab_container(container, f"sha256sum {file}")
        wait_for_log(container, f"uses {secret} version {version}")
    assert digests.keys() == set(CONTAINERS.values())
    assert "The third party accepted twitter's last" in screen
    assert re.findall(r"the API answers (\d+)", read_log("twitter"))[-1] == "200"
    assert "answered by red" in read_log("red-node2")
    assert count_ready_managers() == 3
    assert "The unlock key is saved in the volume lab-operator" in screen
    assert list_keys_on_disk() == ["strongroom_lab-operator"]
    assert not re.search("SRUNLK-|SRTKN-", output)
    return digests


def open_page(command: str) -> None:
    """Start the web UI in a container, check that its login URL works, and remove the container."""
    run_successfully(command.replace(" run ", " run -d --name page "), directory=LAB)
    wait_until(
        lambda: "/enter/" in run_successfully("docker logs page 2>&1"), "the page has an address"
    )
    ((name, port, path),) = re.findall(ADDRESS, run_successfully("docker logs page 2>&1"))
    visit = shlex.join(("python3", "-c", OPEN, "127.0.0.1", port, name, path))
    assert run_successfully(f"{visit}; docker rm -f page >&2") == "200\n"


def try_attacks() -> None:
    for command in read_page_commands(f"{PAGE}#attack"):
        done = run_on_host(command, directory=LAB)
        assert done.returncode == 1, command
        assert done.stdout[:8] == "kept out", command


def try_suggestions(output: str) -> None:
    """Run the commands that the demo suggests, and the tutorial's that change nothing."""
    encryption, certificates, swap, logs, page = list_commands(output)
    same, *look_at_files = read_page_commands(f"{PAGE}#everything-is-encrypted")
    assert encryption == same
    assert [certificates] == read_page_commands(f"{PAGE}#red-talks-only-to-red")
    assert [swap] == read_page_commands(f"{PAGE}#swap-a-credential")
    assert [page] == read_page_commands("clients#the-page-in-containers")
    demo_claims.check_encryption(encryption)
    with ThreadPoolExecutor() as pool:  # it mostly waits for a renewal
        renewal = pool.submit(demo_claims.check_certificates, certificates)
        assert run_successfully("\n".join(look_at_files), directory=LAB).count(" tmpfs ") == 2
        try_attacks()
        assert "refused by red" in run_successfully(logs, directory=LAB)
        renewal.result()
    demo_claims.check_swap(swap)
    open_page(page)


def try_rotations() -> None:
    """Rotate red's password with all managers, and then without m1."""
    for version, section in enumerate(("rotate", "kill-a-manager"), 2):
        before = run_in_lab_container("red", "sha256sum /run/secrets/red-password")
        follow_section(section)
        assert run_in_lab_container("red", "sha256sum /run/secrets/red-password") != before
        for container in ("red", "red-node2"):
            wait_for_log(container, f"uses red-password version {version}")
    wait_until(lambda: count_ready_managers() == 3, "m1 unlocks itself")


def follow_page() -> None:
    """Run the tutorial's main path, and check the results that it promises."""
    output = follow_section("start")
    for command in ("init", "join", "secret create red-password", "service create twitter"):
        assert f"$ strongroom {command} " in output
    first = check_last_screen(output)
    try_suggestions(output)
    try_rotations()
    red = run_in_lab_container("red", "sha256sum /run/secrets/red-password")
    again = check_last_screen(follow_section("stop-everything"))
    assert again["red"] == red
    assert again["blue"] == first["blue"]
    run_successfully(
        "docker compose up -d --no-deps page", directory=LAB
    )  # it mounts the volume with the key
    follow_section("clean-up")
    assert list_keys_on_disk() == []


def read_advice() -> list[str]:
    """Wait for the `bootstrap` container to succeed, and return the commands that it suggests."""
    script = """id=$(docker compose ps -aq bootstrap); code=$(docker wait $id)
        docker logs --since $(docker inspect --format '{{.State.StartedAt}}' $id) $id; exit $code"""
    return list_commands(run_successfully(script, directory=LAB))


def start_without_demo() -> None:
    """Run `compose up`; check the lab's hints, and that it stores no secret or unlock key."""
    follow_section("start-without-the-demo")
    assert read_advice()[0] == read_page_commands(f"{PAGE}#start-without-the-demo")[-1]
    assert LAB_KEY.stat().st_mode & 0o777 == 0o600
    assert LAB_KEY.read_text()[:7] == "SRUNLK-"
    assert run_in_lab_container("operator", "strongroom secret ls -q") == ""
    assert list_keys_on_disk() == []


def add_demo() -> None:
    """Run the demo in a lab that `compose up` started, as the `bootstrap` container suggests."""
    check_last_screen(run_successfully(read_advice()[-1], directory=LAB))
