"""Types the demo's command for each claim, and judges it by what the containers then have.

The demo's own verdict is only its exit code. These checks look at the disks, files and calls.
"""

import json
import re
from pathlib import Path

from strongroom.lab.probes import disk_search
from tests.harness.containers.example import (
    LAB,
    ROOT,
    find_container,
    run_on_host,
    run_successfully,
    wait_until,
)

VOLUMES = ROOT / "var/lib/docker/volumes"
FILES = {"red": "red-password", "blue": "password", "twitter": "api-credential"}
SERVICES = ("red", "red-node2", "blue", "twitter")
CALL_RED = "python3 -I /app/mutual_tls.py call red:8443 spiffe://strongroom.internal/service/red 1"


def find_lab_container(service: str) -> str:
    return find_container(service, "strongroom")


def run_in_lab_container(service: str, command: str) -> str:
    return run_successfully(f"docker exec {find_lab_container(service)} {command}")


def read_log(service: str) -> str:
    return run_successfully(f"docker logs {find_lab_container(service)} 2>&1")


def read_value(service: str) -> str:
    return run_in_lab_container(service, f"cat /run/secrets/{FILES[service]}")


def read_serial(service: str) -> str:
    """Return the end of the serial number of a service's certificate, as the logs show it."""
    command = "openssl x509 -noout -serial -in /run/secrets/tls.crt"
    return run_in_lab_container(service, command).strip()[-8:]


def list_starts() -> str:
    """Return when each container of the lab was started, which changes with any restart."""
    labels = ("project=strongroom", "oneoff=False")
    filters = " ".join(f"--filter label=com.docker.compose.{label}" for label in labels)
    started = "{{.Name}} {{.State.StartedAt}}"
    return run_successfully(f"docker inspect --format '{started}' $(docker ps -q {filters}) | sort")


def fetch_twitter() -> dict:
    return json.loads(
        run_in_lab_container("operator", "strongroom service inspect twitter --format json")
    )


def count_refused_by_third_party() -> int:
    usage = "python3 -I /app/third_party_api.py usage /run/console/sock"
    return json.loads(run_in_lab_container("third-party", usage))["refused"]


def is_accepted_by_third_party(credential: str) -> bool:
    knows = "python3 -I /app/third_party_api.py knows /run/console/sock /dev/stdin"
    script = f"echo {credential} | docker exec -i {find_lab_container('third-party')} {knows}"
    done = run_on_host(script)
    assert done.stderr == ""
    return done.returncode == 0


def assert_no_value_in(text: str, *values: str) -> None:
    is_printed = any(value in text for value in values)
    assert not is_printed


def check_encryption(command: str) -> None:
    output = run_successfully(command, directory=LAB)
    values = {service: read_value(service) for service in FILES}
    assert_no_value_in(output, *values.values())
    wanted = {Path(service): value.encode() for service, value in values.items()}
    control = {Path("control"): b"m1:7445"}
    found, _ = disk_search.search(list(VOLUMES.glob("strongroom_lab-*-data")), wanted | control)
    assert {source for source, _form in found} == set(control)
    for node, held in (("node1", {"blue", "red"}), ("node2", {"red", "twitter"})):
        files = run_in_lab_container(node, "sh -c 'cat /run/volumes/*/*'")
        assert {service for service, value in values.items() if value in files} == held
    node1, node2 = re.findall(r"never received: (.*)", output)
    assert fetch_twitter()["spec"]["references"][0]["source"] in node1
    assert "blue-password" in node2
    assert "red-password" not in node1 + node2


def check_certificates(command: str) -> None:
    starts, before = list_starts(), {name: read_serial(name) for name in ("red", "red-node2")}
    failed_at_start = read_log("red-node2").count("no connection")
    run_successfully(command, directory=LAB)
    for service, peer in (("red", "red-node2"), ("red-node2", "red")):
        serial = read_serial(service)
        assert serial != before[service]
        wait_until(lambda: serial in read_log(service), "the new certificate is logged")  # noqa: B023
        assert before[service] in read_log(peer)
    assert read_log("red-node2").count("no connection") == failed_at_start
    assert "refused blue" in read_log("red")
    calls = {
        service: run_on_host(f"docker exec {find_lab_container(service)} {CALL_RED}")
        for service in ("red-node2", "blue")
    }
    assert calls["red-node2"].returncode == 0
    assert calls["blue"].stdout.startswith("refused by red")
    assert list_starts() == starts


def check_swap(command: str) -> None:
    starts, old, before = list_starts(), read_value("twitter"), fetch_twitter()
    refused = count_refused_by_third_party()
    output = run_successfully(command, directory=LAB)
    new, after = read_value("twitter"), fetch_twitter()
    assert after["spec_number"] == before["spec_number"] + 1
    (reference,) = after["spec"]["references"]
    assert reference["source"] != before["spec"]["references"][0]["source"]
    assert is_accepted_by_third_party(new)
    assert not is_accepted_by_third_party(old)
    assert count_refused_by_third_party() == refused
    assert list_starts() == starts
    wait_until(
        lambda: f"{reference['source']} version 1" in read_log("twitter"), "twitter logs its secret"
    )
    logs = "".join(map(read_log, SERVICES))
    assert_no_value_in(output + logs, old, new, read_value("red"), read_value("blue"))


CHECKS = {
    "distribution": check_encryption,
    "applications": check_certificates,
    "third-party": check_swap,
}
