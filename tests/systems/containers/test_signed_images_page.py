"""Runs the commands of docs/how-to/signed-images.md in Docker, and checks the delivered secret."""

import os

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.servers.registry import REGISTRY, build_registry_config

COMPOSE = """\
version: "3.8"
services:
  db:
    image: postgres:17
    container_name: shop-db
    network_mode: none
    command: sleep infinity
    stop_signal: KILL
    volumes: ["db-secrets:/run/secrets"]
volumes:
  db-secrets: {driver: strongroom, driver_opts: {service: db, wait: "2"}}
"""
CHECK = "strongroom image check postgres:17 --service db"
WITHDRAW = "strongroom image withdraw postgres:17"
REQUIRE = "strongroom service update db --signed-by release"
PULL = "docker compose pull db"


def has_password(machine):
    return machine.run("docker exec shop-db cat /run/secrets/db-password").stdout == "the-value"


def wait_for_preview(machine, command):
    """Repeat `command --dry-run` until it warns that the container `shop-db` would lose its secret
    files. Return the text of that warning.
    """
    container = machine.ok("docker ps -q --filter name=shop-db").strip()
    line = f"service db: container {container} on n1 loses its files"
    wait_until(lambda: line in machine.ok(f"{command} --dry-run"), line)
    return line


def move_tag(machine, version):
    """Point the test image's tag at a different image, as `docker pull` would."""
    machine.ok(
        f"docker create --name draft {os.environ['BASE_IMAGE']} {version}\n"
        "docker commit draft postgres:17; docker rm draft"
    )


def type_section(machine, section):
    for command in read_page_commands(f"signed-images#{section}"):
        if command == PULL:
            move_tag(machine, "second")
        elif command == CHECK:
            refused = machine.run(command)
            assert refused.returncode == 1
            assert "signature of release" in refused.stderr
        elif command == WITHDRAW:
            line = wait_for_preview(machine, command)
            preview = machine.run(command)
            assert line in preview.stderr
            assert preview.returncode == 1
            assert has_password(machine) is True
            machine.ok(f"{command} --yes")
        else:
            machine.ok(command.replace("docker compose", "docker-compose"))


def test_documented_commands_sign_update_and_withdraw_an_image(machine):
    (machine.directory / "docker-compose.yml").write_text(COMPOSE)
    move_tag(machine, "first")
    machine.ok(
        "strongroom secret create db-password -\n"
        "strongroom service create db --secret db-password --label app=shop\n"
        "docker-compose up -d",
        "the-value",
    )
    type_section(machine, "name-the-signers")
    line = wait_for_preview(machine, REQUIRE)
    too_early = machine.run(REQUIRE)
    assert too_early.returncode == 1
    assert line in too_early.stderr
    assert "programs outside containers get no files of: db" in too_early.stderr
    type_section(machine, "sign-then-require-it")
    assert has_password(machine)

    type_section(machine, "update-an-image")
    assert has_password(machine)
    running = machine.ok("docker inspect --format '{{.Image}}' shop-db")
    assert running == machine.ok("docker image inspect --format '{{.Id}}' postgres:17")

    move_tag(machine, "third")
    assert "not signed by team release" in machine.run("docker-compose up -d").stderr
    assert not has_password(machine)
    type_section(machine, "without-docker-or-ssh-keygen")
    machine.ok("docker-compose up -d")
    wait_until(lambda: has_password(machine), "the file, for the signed image")

    type_section(machine, "withdraw-a-signature")
    wait_until(lambda: not has_password(machine), "the wipe")
    assert machine.state("shop-db")["Running"]

    # A signature of the registry's digest, as cosign makes it, counts for the local name too.
    (machine.directory / "registry.yml").write_text(build_registry_config("127.0.0.1:5017"))
    name = "127.0.0.1:5017/tiny:1"
    pushed = machine.ok(
        f"tar -c registry.yml | docker import - {name} >&2\n"
        f'{REGISTRY} serve registry.yml &>registry.log & trap "kill $!" EXIT\n'
        f"for _ in $(seq 100); do docker push {name} && break; sleep 0.2; done |"
        " grep -o 'sha256:[0-9a-f]*'"
    ).strip()
    assert machine.run(f"strongroom image check {name} --service db").returncode == 1
    sign = "strongroom --context rita image sign --ssh-key release-key"
    machine.ok(f"{sign} {pushed}; strongroom image check {name} --service db")
    signed = machine.run(f"{sign} {name}")
    assert pushed in signed.stdout
    assert "docker push" not in signed.stderr
    assert "docker push" in machine.run(f"docker tag {name} unpushed; {sign} unpushed").stderr
