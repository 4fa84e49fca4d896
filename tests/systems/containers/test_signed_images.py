"""Only signed images get protected secrets, tested with real Docker and `ssh-keygen`.

The tests share a cluster and build on each other. The sample container logs its password at
startup, and also runs if it has none.
"""

import os
import shlex

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.containers.machine import NODE, DockerHost

PROGRAM = ("sh", "-c", 'echo "password=$(cat /run/secrets/key)"; exec sleep 3000')
VOLUME = "-v web:/run/secrets"
RUN = "docker run --detach --network none --stop-timeout 0"
COMPOSE = """\
services:
  shop:
    image: shop
    network_mode: none
    stop_grace_period: 0s
    volumes: ["secrets:/run/secrets"]
volumes:
  secrets: {driver: strongroom, driver_opts: {service: web}}
"""
UP = "docker-compose -p shop up -d"


@pytest.fixture(scope="module")
def site(machine: DockerHost) -> DockerHost:
    """Return a Docker host whose service `web` gives its secret only to containers of signed
    images. Of the three test images on that host, only the one named `good` is signed.
    """
    command = shlex.quote(f"CMD {list(PROGRAM)}".replace('"', '\\"').replace("'", '"'))
    for image, program in (("good", "true"), ("bad", "true"), ("planted", "mkdir /run/secrets")):
        machine.ok(
            f"docker run --name {image} --network none {os.environ['BASE_IMAGE']} {program}\n"
            f"docker commit -c {command} -c 'LABEL is={image}' {image} {image}; docker rm {image}"
        )
    machine.ok(
        "strongroom operator add alice --role member --output alice.token\n"
        "strongroom operator enrol --context alice --manager 127.0.0.1:7444"
        " --token-file alice.token\n"
        "strongroom team create release --member alice\n"
        "ssh-keygen -q -t ed25519 -N '' -f alice\n"
        "strongroom --context alice operator signing-key add alice.pub\n"
        "printf first | strongroom secret create key -\n"
        "strongroom service create web --secret key --signed-by release\n"
        "docker volume create --driver strongroom --opt allow-empty=true web\n"
        "strongroom backup create unsigned.backup"
    )
    sign(machine, "good")
    return machine


def sign(site: DockerHost, image: str) -> None:
    site.ok(f"strongroom --context alice image sign {image} --ssh-key alice")


def read_image_id(site: DockerHost, image: str) -> str:
    return site.ok(f"docker image inspect --format '{{{{.Id}}}}' {image}").strip()


def read_file(site: DockerHost, container: str, name: str = "key") -> str:
    """Return the content of /run/secrets/`name` in a running container, or an empty string if that
    file cannot be read.
    """
    return site.ok(f"docker exec {container} sh -c 'cat /run/secrets/{name} || true'")


def list_starts(site: DockerHost, container: str) -> list[str]:
    """Return the log of a test container, which prints one line, such as `password=VALUE`, each
    time it starts.
    """
    return site.ok(f"docker logs {container}").split()


def assert_refused(site: DockerHost, script: str, image: str = "bad") -> None:
    done = site.run(script)
    output = done.stdout + done.stderr
    assert done.returncode != 0, output
    assert f"image {read_image_id(site, image)} of container" in output
    assert "signed by team release; use `strongroom image sign`, or `docker rm -f" in output


@pytest.mark.threat("T-117")
def test_only_a_signed_image_can_mount_the_secret_volume(site: DockerHost) -> None:
    wait_until(lambda: site.run(f"docker run --rm {VOLUME} good true").returncode == 0, "a start")
    site.ok(f"{RUN} --name web --restart always {VOLUME} good")
    assert_refused(site, f"{RUN} --name other {VOLUME} bad")
    for command in ("start other", "restart other", "cp -L other:/run/secrets/key copied"):
        assert_refused(site, f"docker {command}")
    assert list_starts(site, "other") == []
    site.ok("docker rm other")
    assert_refused(site, "docker run --rm --volumes-from web bad cat /run/secrets/key")
    assert_refused(site, f"docker run --rm {VOLUME} planted cat /run/secrets/key", "planted")
    assert list_starts(site, "web") == ["password=first"]
    assert read_file(site, "web") == "first"


def test_user_with_docker_access_can_bypass_the_signing_policy(site: DockerHost) -> None:
    """Anyone with access to Docker can read a secret that is reserved for signed images, for
    example with `docker exec`. The manual and the threat model document this limitation, and the
    test confirms it.
    """
    path = site.ok("docker volume inspect --format '{{.Mountpoint}}' web").strip()
    for script in (
        "docker exec web cat /run/secrets/key",
        "docker cp -L web:/run/secrets/key copied; cat copied; rm copied",
        f"docker run --rm --network none {VOLUME} good cat /run/secrets/key",
        f"docker run --rm --network none -v {path}:/taken bad cat /taken/key",
    ):
        assert site.ok(script) == "first"


def test_container_cannot_start_while_its_image_tag_points_to_an_unsigned_image(site: DockerHost):
    (site.directory / "docker-compose.yml").write_text(COMPOSE)
    site.ok(f"docker tag good shop; {UP}; docker tag bad shop")
    assert site.run("strongroom image check shop --service web").returncode == 1
    assert_refused(site, UP)
    site.ok(f"docker tag good shop; {UP}")
    assert site.ok("docker-compose -p shop exec -T shop cat /run/secrets/key") == "first"
    site.ok("docker-compose -p shop down --volumes")


def test_withdrawing_a_signature_wipes_the_volume_and_signing_refills_it(site: DockerHost) -> None:
    preview = "strongroom image withdraw good --dry-run"
    web = site.ok("docker ps -q --filter name=^web$").strip()
    wait_until(lambda: web in site.ok(preview), "the preview names the container")
    site.ok("strongroom image withdraw good --yes")
    wait_until(lambda: read_file(site, "web") == "", "the wipe")
    for command in ("service ps web", "status"):
        wait_until(
            lambda c=command: "of container web is no" in site.run(f"strongroom {c}").stdout,
            command,
        )
    # The program ends, and its restart policy starts it again.
    site.ok(f"kill -KILL {site.state('web')['Pid']}")
    wait_until(lambda: "is no longer signed" in site.state("web")["Error"], "the refusal")
    sign(site, "good")
    wait_until(lambda: len(list_starts(site, "web")) == 2, "the held container")
    assert list_starts(site, "web") == ["password=first"] * 2


def test_secret_that_requires_signed_images_does_not_reach_a_running_unsigned_container(
    site: DockerHost,
):
    site.ok(
        "printf open | strongroom secret create plain -\n"
        "printf closed | strongroom secret create strict -\n"
        "strongroom secret update strict --signed-by release --yes\n"
        "strongroom service create job --secret source=plain,target=key\n"
        "docker volume create --driver strongroom job\n"
        f"{RUN} --name job --restart always -v job:/run/secrets bad sh -c"
        " 'echo started; while sleep 0.01; do cat /run/secrets/strict 2>/dev/null; done'"
    )
    assert read_file(site, "job") == "open"
    site.run("strongroom service update job --secret-add strict")
    wait_until(lambda: read_file(site, "job") == "", "the wipe")
    assert list_starts(site, "job") == ["started"]


def test_after_a_power_cut_only_the_signed_container_starts(site: DockerHost) -> None:
    """The volume option `allow-empty` normally lets a container start before its secrets are
    available, as after a power cut. If a service requires signed images, that option must not let a
    container of an unsigned image start.
    """
    site.power_cut()
    for container in ("web", "job"):
        wait_until(lambda c=container: "is held" in site.state(c)["Error"], "the refusal")
    site.unlock()
    wait_until(lambda: len(list_starts(site, "web")) == 3, "the held container")
    assert list_starts(site, "web") == ["password=first"] * 3
    wait_until(lambda: "is not signed" in site.run("strongroom service ps job").stdout, "a report")
    assert list_starts(site, "job") == ["started"]
    site.ok("docker rm -f job")


def test_container_keeps_its_secret_after_restoring_a_backup_made_before_image_signing(
    site: DockerHost,
):
    site.ok("strongroom team update release --member-rm alice")
    site.ok("printf second | strongroom secret rotate key -")
    assert read_file(site, "web") == "second"
    site.stop_manager()
    site.ok("find /var/lib/strongroom /var/lib/home -mindepth 1 -delete")
    site.start_manager()
    site.ok(
        "strongroom backup restore unsigned.backup --engine sqlite"
        f" --unlock-key-file {site.unlock_key}"
    )
    wait_until(lambda: site.run(f"strongroom node admit {NODE}").returncode == 0, "the node")
    assert read_file(site, "web") == "second"
    site.ok("strongroom backup lost --discard key")
    wait_until(lambda: read_file(site, "web") != "second", "the files of the backup")
    assert read_file(site, "web") == "first"
    site.ok("printf third | strongroom secret rotate key -")
    assert read_file(site, "web") == "third"
    assert_refused(site, f"docker run --rm {VOLUME} good true", "good")
    assert read_file(site, "web") == "third"


def test_node_enforces_a_signing_policy_that_the_restored_backup_lacks(site: DockerHost) -> None:
    site.ok(
        "strongroom service update web --signed-by-rm release --yes\n"
        "strongroom backup create without-policy.backup\n"
        "strongroom service update web --signed-by release --yes"
    )
    wait_until(lambda: site.run(f"docker run --rm {VOLUME} bad true").returncode, "the policy")
    site.stop_manager()
    site.ok("find /var/lib/strongroom /var/lib/home -mindepth 1 -delete")
    site.start_manager()
    site.ok(
        "strongroom backup restore without-policy.backup --engine sqlite"
        f" --unlock-key-file {site.unlock_key}"
    )
    wait_until(lambda: "--signed-by release" in site.ok("strongroom status"), "it is reported")
    site.ok(f"strongroom node admit {NODE}\nprintf later | strongroom secret rotate key -")
    assert_refused(site, f"docker run --rm {VOLUME} bad true")
    site.ok(
        "strongroom service update web --signed-by release --yes\n"
        "strongroom service update web --signed-by-rm release --yes"
    )
    wait_until(lambda: site.run(f"docker run --rm {VOLUME} bad true").returncode == 0, "no policy")
