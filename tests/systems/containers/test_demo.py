"""The Compose demo recovers from interruptions. `tutorial.py` covers its normal run."""

from collections.abc import Iterator

import pytest

from tests.harness.containers import tutorial
from tests.harness.containers.example import (
    LAB,
    prepare_user,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.containers.machine import DockerHost
from tests.harness.documentation.how_to_pages import read_page_commands

pytestmark = pytest.mark.usefixtures("without_lab", "reader")

DEMO = "docker compose run --rm demo"


@pytest.fixture
def reader() -> Iterator[None]:
    prepare_user()
    yield
    tutorial.follow_section("clean-up")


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
