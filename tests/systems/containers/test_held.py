"""A container cannot start without its secret; the agent starts it once the secret arrives.

The sample program does not need its secret file, so only Strongroom can block its start. It logs
the file's content each time it starts.
"""

import os

import pytest

from tests.harness.clusters.running import wait_until

IMAGE = os.environ["BASE_IMAGE"]
PROGRAM = """sh -c 'echo "[$(cat /run/secrets/pw)]"; exec sleep infinity'"""
COMPOSE = "docker-compose -p shop"
STACK = f"""
version: "2.4"
x-program: &program
  image: {IMAGE}
  command: >-
    {PROGRAM.replace("$", "$$")}
  stop_signal: SIGKILL
  network_mode: none
  restart: unless-stopped
  volumes: ["db:/run/secrets"]
services:
  db: {{<<: *program, container_name: db, restart: always}}
  both: {{<<: *program, container_name: both, volumes: ["db:/run/secrets", "mail:/mnt"]}}
  stopped: {{<<: *program, container_name: stopped}}
  sidecar: {{<<: *program, container_name: sidecar, volumes: [], network_mode: "service:db"}}
  unrelated: {{<<: *program, container_name: unrelated, volumes: []}}
volumes:
  db: {{driver: strongroom, driver_opts: {{service: db}}}}
  mail: {{driver: strongroom, driver_opts: {{service: mail}}}}
"""
RECOVERED = {"db", "both", "sidecar", "unrelated"}


@pytest.fixture(scope="module")
def shop(machine):
    machine.ok("strongroom secret create pw -", "hunter2")
    machine.ok("strongroom service create db --secret pw; strongroom service create mail")
    (machine.directory / "docker-compose.yml").write_text(STACK)
    machine.ok(f"{COMPOSE} up -d; docker stop stopped")
    return machine


def list_running(machine) -> set[str]:
    return set(machine.ok("docker ps --filter status=running --format '{{.Names}}'").split())


def list_starts(machine, container: str) -> list[str]:
    return machine.ok(f"docker logs {container} 2>/dev/null").split()


def read_findings(machine) -> str:
    return "\n".join(finding["why"] for finding in machine.json("status")["findings"])


def run_container(machine, name: str, volume: str, **options: str):
    given = " ".join(f"--opt {key.replace('_', '-')}={value}" for key, value in options.items())
    return machine.run(
        f"docker volume create --driver strongroom {given} {volume}\n"
        f"docker run -d --name {name} --network none -v {volume}:/run/secrets {IMAGE} {PROGRAM}"
    )


def test_unlock_starts_only_the_containers_that_were_waiting_for_secrets(shop):
    shop.ok(f"docker create --name created -v shop_db:/run/secrets {IMAGE} {PROGRAM}")
    shop.power_cut()
    assert list_running(shop) == {"unrelated"}
    assert "`strongroom unlock`" in shop.state("db")["Error"]
    assert shop.run(f"{COMPOSE} run -d --no-deps --name once db").returncode != 0
    assert "is held" in shop.state("once")["Error"]
    assert shop.run("docker cp stopped:/etc/passwd /dev/null").returncode != 0
    shop.stop_agent("KILL")
    shop.start_agent()
    shop.unlock()
    wait_until(lambda: list_running(shop) >= RECOVERED, "the held containers")

    shop.power_cut()
    assert list_running(shop) == {"unrelated"}
    # The engine records nothing of this, as the manual says.
    before = shop.ok("docker inspect both")
    shop.ok(f"{COMPOSE} stop both; docker stop both")
    assert sorted(shop.ok("docker inspect both")) == sorted(before)
    shop.unlock()
    wait_until(lambda: list_running(shop) >= RECOVERED, "the held containers again")
    wait_until(lambda: "held" not in read_findings(shop), "a status without them")

    assert list_running(shop) == RECOVERED
    wait_until(lambda: len(list_starts(shop, "both")) == 3, "its output")
    assert list_starts(shop, "db") == list_starts(shop, "both") == ["[hunter2]"] * 3
    assert list_starts(shop, "stopped") == ["[hunter2]"]
    assert list_starts(shop, "created") == list_starts(shop, "once") == []


def test_container_of_an_unknown_service_cannot_start_until_the_service_exists(shop):
    refused = run_container(shop, "typo", "typo", service="cachet", wait="0")
    assert "service cachet does not exist or is not placed on this node" in refused.stderr
    wait_until(lambda: "container typo on node n1 is held" in read_findings(shop), "the finding")
    assert "container typo on node n1 is held" in shop.run("strongroom service ps cachet").stderr

    shop.ok("strongroom service create cachet --secret pw --constraint node.name==n2 --detach")
    assert "container typo is held" in shop.ok("strongroom service ps cachet")
    (row,) = shop.json("service ps cachet")
    assert row["node"] == "n1"
    assert row["held"][0]["container"] == "typo"
    assert list_starts(shop, "typo") == []

    shop.ok("strongroom service rm cachet; strongroom service create cachet --secret pw")
    wait_until(lambda: list_starts(shop, "typo") == ["[hunter2]"], "its start")


def test_docker_restart_policy_cannot_restart_a_container_whose_secrets_were_wiped(shop):
    before = list_starts(shop, "db")
    shop.ok("strongroom service rm db")
    wait_until(lambda: shop.run("docker exec db cat /run/secrets/pw").returncode, "the wipe")
    shop.stop_manager()
    shop.ok(f"kill -KILL {shop.state('db')['Pid']}")
    wait_until(lambda: "is held" in shop.state("db")["Error"], "the refused restart")
    shop.start_manager()
    shop.unlock()
    shop.ok("strongroom service create db --secret pw")
    wait_until(lambda: list_starts(shop, "db") == [*before, "[hunter2]"], "its start")


def test_agent_without_docker_access_tells_the_user_how_to_start_waiting_containers(shop):
    shop.stop_agent()
    shop.start_agent(flags=())
    wait_until(lambda: "`docker compose up -d`" in read_findings(shop), "the warning")
    assert "`docker compose up -d`" in run_container(shop, "late", "late", wait="0").stderr
    assert run_container(shop, "empty", "empty", wait="0", allow_empty="true").returncode == 0
    wait_until(lambda: list_starts(shop, "empty") == ["[]"], "the start that was allowed")
    assert list_starts(shop, "late") == []
