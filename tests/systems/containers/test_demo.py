"""The Compose demo shows its claims in any order, takes a user's service, and recovers from
interruptions. `tutorial.py` covers its normal run.
"""

import json
import os
from collections.abc import Iterator

import pytest

from tests.harness.containers import demo_claims, tutorial
from tests.harness.containers.example import (
    LAB,
    READER,
    prepare_user,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.containers.machine import DockerHost
from tests.harness.documentation.how_to_pages import read_page_commands

pytestmark = pytest.mark.usefixtures("without_lab", "reader")

DEMO = "docker compose run --rm demo"
EVERY_PAIR = (
    *("third-party", "third-party", "applications", "applications", "distribution", "distribution"),
    *("applications", "third-party", "distribution", "third-party"),
)
"""An order in which each claim follows each claim once, also itself."""
ROTATE_BY_HAND = """
api="docker compose exec -T third-party python3 -I /app/third_party_api.py"
$api issue /run/console/sock /run/console/two
docker compose exec -T third-party cat /run/console/two |
    docker compose exec -T operator strongroom secret rotate twitter-credential
$api revoke /run/console/sock 1
$api usage /run/console/sock
"""
"""As in the tutorial of 0.9.0."""


@pytest.fixture
def reader() -> Iterator[None]:
    prepare_user()
    yield
    tutorial.follow_section("clean-up")


def test_claims_hold_in_any_order_and_twice_in_a_row() -> None:
    run_successfully(DEMO, directory=LAB)
    usage = json.loads(run_successfully(ROTATE_BY_HAND, directory=LAB).splitlines()[-1])
    assert usage["refused"] == 0
    for claim in EVERY_PAIR:
        demo_claims.CHECKS[claim](f"{DEMO} {claim}")
    tutorial.check_last_screen(run_successfully(DEMO, directory=LAB))


def test_each_claim_starts_a_lab_that_is_new_or_down() -> None:
    for claim, before in (
        ("third-party", "true"),
        ("applications", "docker compose down"),
        ("distribution", "docker compose down; docker compose up -d"),
        ("third-party", "docker compose down"),
    ):
        run_successfully(f"{before}; {DEMO} {claim}", directory=LAB)
    for claim, check in demo_claims.CHECKS.items():
        check(f"{DEMO} {claim}")


def test_claims_fail_if_they_do_not_hold() -> None:
    run_successfully(DEMO, directory=LAB)
    planted = tutorial.VOLUMES / "strongroom_lab-m2-data/_data/planted"
    planted.write_text(demo_claims.read_value("twitter").encode().hex())
    refused = run_on_host(f"{DEMO} distribution", directory=LAB)
    assert refused.returncode == 1
    assert "readable on the disk of m2" in refused.stderr
    planted.unlink()

    # It stops red once the demo has seen an answered call.
    stop_red = "{ grep -m 1 'answered by red'; docker compose kill red; cat; }"
    refused = run_on_host(f"{DEMO} applications | {stop_red}", directory=LAB)
    assert refused.returncode == 1
    assert "a call of red failed" in refused.stderr


def test_demo_gives_certificates_to_the_services_of_an_earlier_demo() -> None:
    tutorial.start_without_demo()
    on_node1 = "--constraint node.name==node1"
    for command in (
        "secret create red-password --generate password",
        "secret create blue-password --generate password",
        f"service create red --secret red-password {on_node1}",
        f"service create blue --secret source=blue-password,target=password {on_node1}",
    ):
        tutorial.run_in_lab_container("operator", f"strongroom {command}")
    tutorial.add_demo()
    demo_claims.check_certificates(f"{DEMO} applications")


def test_own_service_is_told_of_its_missing_volume_and_then_gets_its_file() -> None:
    run_successfully(DEMO, directory=LAB)
    copy, up, secret, service, _ = read_page_commands(f"{tutorial.PAGE}#add-a-service")
    waited = run_on_host(f"{secret}; {service} --timeout 10s", directory=LAB)
    assert "/run/volumes/web" in waited.stderr.splitlines()[0]
    assert "still waiting" in waited.stderr.splitlines()[0]
    os.chown(LAB, READER, -1)  # users own their checkouts
    try:
        manager = demo_claims.find_lab_container("m1")
        run_successfully(f"{copy}; {up}", directory=LAB)
        assert demo_claims.find_lab_container("m1") == manager, "a new one may start locked"
        tutorial.wait_for_log("web", " /run/secrets/web-key\n")
        for command in ("service rm web", "secret rm web-key"):
            tutorial.run_in_lab_container("operator", f"strongroom {command}")
        assert "web-key" in tutorial.follow_section("add-a-service").splitlines()[-1]
        run_successfully(f"docker compose down; {DEMO}; {up}", directory=LAB)
        tutorial.wait_for_log("web", " /run/secrets/web-key\n")
    finally:
        tutorial.follow_section("clean-up")
        (LAB / "docker-compose.override.yml").unlink(missing_ok=True)
        os.chown(LAB, 0, -1)


def test_demo_resumes_after_an_interruption_and_recovers_after_a_power_cut() -> None:
    run_successfully("docker compose run -d --name interrupted demo", directory=LAB)
    m2 = tutorial.VOLUMES / "strongroom_lab-m2-data/_data"
    wait_until(lambda: any(m2.glob("*seal*")), "m2 has begun to join")
    assert run_successfully("docker kill -s INT interrupted; docker wait interrupted").endswith(
        "130\n"
    )
    run_successfully("docker rm interrupted; docker compose down", directory=LAB)
    first = tutorial.check_last_screen(run_successfully(DEMO, directory=LAB))
    assert "$ " not in run_successfully(DEMO, directory=LAB), "a second run changes nothing"
    DockerHost().power_cut()
    again = tutorial.check_last_screen(run_successfully(DEMO, directory=LAB))
    assert again["red"] == first["red"]
    assert again["blue"] == first["blue"]
    run_successfully("docker compose stop; docker compose up -d", directory=LAB)
    assert tutorial.read_advice() == [DEMO]


def test_restarted_compose_lab_prints_unlock_commands_only_for_its_locked_managers() -> None:
    def advice_after(script: str) -> list[str]:
        run_successfully(script, directory=LAB)
        return tutorial.read_advice()

    def wait_for_managers() -> None:
        wait_until(lambda: tutorial.count_ready_managers() == 3, "all managers are ready")

    tutorial.start_without_demo()
    of_working_lab = tutorial.read_advice()
    for _ in range(3):
        assert advice_after("docker compose restart") == of_working_lab
        wait_for_managers()
    assert tutorial.list_keys_on_disk() == []

    *unlock, _delete, _demo = advice_after("docker compose stop; docker compose start")
    assert unlock == read_page_commands(f"{tutorial.PAGE}#unlock")
    assert advice_after("\n".join([*unlock, "docker compose up -d"])) == []
    # The key has left memory. m1 stays unlocked, with a majority and then without one.
    assert advice_after("docker compose restart m3; docker compose up -d") == unlock[2:]
    assert advice_after("docker compose restart m2; docker compose up -d") == unlock[1:]
    assert advice_after("\n".join([*unlock[1:], "docker compose up -d"])) == []
    wait_for_managers()


def test_locked_lab_prints_working_commands_for_unlocking_or_recreating_it() -> None:
    tutorial.start_without_demo()
    save, _ = tutorial.read_advice()
    restart = "docker compose down; docker compose up -d"
    run_successfully(restart, directory=LAB)
    *unlock, delete, demo = tutorial.read_advice()
    assert unlock == read_page_commands(f"{tutorial.PAGE}#unlock")
    refused = run_on_host(DEMO, directory=LAB)
    assert refused.returncode == 1
    assert tutorial.list_commands(refused.stdout)[-2:] == [delete, demo]
    run_successfully("\n".join(unlock), directory=LAB)
    assert "The demo has no unlock key" in run_successfully(DEMO, directory=LAB)

    tutorial.LAB_KEY.unlink()
    assert run_on_host(save, directory=LAB).returncode != 0
    assert not tutorial.LAB_KEY.exists(), "an empty file would prevent the next attempt"
    tutorial.check_last_screen(run_successfully(f"{delete}\n{demo}", directory=LAB))
