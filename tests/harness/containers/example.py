"""Runs the commands of the manual's pages on compose and the small cluster, on a Docker host.

They run as "the reader": a user who is not root but may use Docker. The example application's two
images are replaced by an image of Debian packages that reads its passwords in the same way.
"""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from tests.harness.containers.machine import DockerHost, fetch_docker_version
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.servers.etcd_cluster import TOOLS

EXAMPLE = "docs/examples/compose"
"""The directory of the example application, its settings, and older paths of the small cluster."""
SMALL_CLUSTER = "packaging/small-cluster"
ROOT = Path(os.environ.get("STRONGROOM_ENGINE_ROOT", ""))
LAB = Path(os.environ.get("STRONGROOM_LAB", ""))
IMAGE = "application"
PROJECT = "compose"
CLUSTER = "strongroom-small"
SECRET = "/run/secrets/db-password"
TIMEOUT_S = 180
READER = 1234
HOME = "/srv/reader"
"""The test user's home on the Docker host. Its folder `mnt` replaces the manual's /mnt."""
HERE = ROOT / HOME.lstrip("/")
KEY = HERE / "mnt/usb/unlock.key"
# Docker's clients must enter the engine's root directory, which needs root. This wrapper stands
# in for membership of the group `docker`.
CLIENT = """#!/bin/sh
exec setpriv --reuid 0 --regid 0 --clear-groups /srv/bin/{name} "$@"
"""
COMPOSE_2 = CLIENT.replace("/srv/bin/{name}", f"{TOOLS.resolve()}/compose/usr/bin/docker-compose")
# adopt needs compose 2. The cluster keeps the engine's own, whose builds find the lab's layers.
TWO_COMPOSES = f"""#!/bin/sh
case $* in *strongroom.yml*)
{CLIENT.format(name="docker-compose")}esac
{COMPOSE_2}"""
AS_READER = (
    *("setpriv", f"--reuid={READER}", f"--regid={READER}", "--clear-groups"),
    *("--inh-caps=+setuid,+setgid", "--ambient-caps=+setuid,+setgid"),
)


def read_engine_settings() -> tuple[str, ...]:
    """Return the environment variables that the compose files need on this Docker engine."""
    (memlock,) = re.findall(r"MEMLOCK:-(-?\d+)", Path(shutil.which("docker")).read_text())
    return (
        f"BASE_IMAGE={os.environ['BASE_IMAGE']}",
        f"STRONGROOM_MEMLOCK={memlock}",
        f"STRONGROOM_NOSWAP={os.environ.get('STRONGROOM_NOSWAP', ',noswap')}",
    )


def adapt_to_compose_1(script: str) -> str:
    """Rewrite `run --build` in `script` as the tutorial advises, if compose 1.29 is installed."""
    if "run --build --rm demo" not in script or fetch_docker_version() >= 26:
        return script
    tutorial = (PAGES / "../tutorial/compose.md").read_text()
    (first,) = re.findall(r"`(docker-compose --profile demo build.*?)`", tutorial)
    return script.replace("docker compose run --build", f"{first} && docker compose run")


def build_shell_command(
    script: str, *, as_root: bool = False, directory: Path = LAB / EXAMPLE
) -> list[str]:
    """Return the arguments that run a script in bash on the Docker host.

    Compose projects keep their names, because renaming them would hide a name collision.
    """
    script = adapt_to_compose_1(script)
    for typed_as, here in (
        ("docker compose", "docker-compose"),
        (" /mnt/", f" {HOME}/mnt/"),
    ):
        script = script.replace(typed_as, here)
    reads_env_file = directory in {LAB / EXAMPLE, LAB / SMALL_CLUSTER}
    settings = (
        f"HOME={HOME}",
        *(() if reads_env_file else read_engine_settings()),
        *("DOCKER_BUILDKIT=0", "COMPOSE_DOCKER_CLI_BUILD=0"),  # the lab's layers are reused
    )
    path = "" if as_root else f"PATH=$PWD:{HOME}/bin:/usr/sbin:/usr/bin:/sbin:/bin\n"
    shell = (*(() if as_root else AS_READER), "bash", "-o", "pipefail", "-ec", path + script)
    return ["on-host", "env", "-C", f"/{directory.relative_to(ROOT)}", *settings, *shell]


def run_on_host(
    script: str, *, as_root: bool = False, directory: Path = LAB / EXAMPLE
) -> subprocess.CompletedProcess[str]:
    """Run a script on the Docker host. Only root has Strongroom's programs installed there."""
    return subprocess.run(
        build_shell_command(script, as_root=as_root, directory=directory),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )


def run_successfully(script: str, *, as_root: bool = False, directory: Path = LAB / EXAMPLE) -> str:
    done = run_on_host(script, as_root=as_root, directory=directory)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def run_strongroom(command: str) -> str:
    """Run `strongroom COMMAND` on the Docker host, assert success, and return its output."""
    return run_successfully(f"strongroom {command}\n")


def find_container(service: str, project: str = PROJECT) -> str:
    """Return the id of a service's container. Avoids compose, which calls the volume plugin."""
    labels = (f"project={project}", f"service={service}")
    filters = " ".join(f"--filter label=com.docker.compose.{label}" for label in labels)
    return run_on_host(f"docker ps --quiet --no-trunc {filters}\n").stdout.strip()


def run_in_container(service: str, command: str) -> str:
    """Run a command in a compose service's container and return its stdout, even on failure."""
    return run_on_host(f"docker exec {find_container(service) or 'none'} {command}\n").stdout


def read_owner_and_mode(path: Path) -> tuple[int, int]:
    return path.stat().st_uid, path.stat().st_mode & 0o777


def wait_until(check: Callable[[], object], what: str) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not check():
        assert time.monotonic() < end, f"waited in vain: {what}\n{read_compose_logs()}"
        time.sleep(0.3)


def read_section_commands(place: str) -> list[str]:
    """Return the commands of a manual section, with `backups/FILE` replaced by `backups/*`."""
    commands = read_page_commands(place)
    return [re.sub(r"backups/FILE\b", "backups/*", command) for command in commands]


def read_start_commands(*flags: str) -> list[str]:
    """Return the commands that start a cluster from the root of a checkout."""
    start, export = read_section_commands("compose#move-a-projects-passwords")[:2]
    return [" ".join((start, *flags)), export]


def run_manual_section(place: str, directory: Path = LAB / SMALL_CLUSTER) -> str:
    """Run the commands of a section of the manual, and return their output."""
    return run_successfully("\n".join(read_section_commands(place)), directory=directory)


def read_compose_logs() -> str:
    return run_on_host(
        "./small-cluster compose logs --tail 30; docker compose logs --tail 30"
    ).stdout


def is_web_connected() -> bool:
    """Return whether the web service has logged in at the database since it last started."""
    web = find_container("web") or "none"
    since = f"$(docker inspect --format '{{{{.State.StartedAt}}}}' {web})"
    return "connected" in run_on_host(f"docker logs --since {since} {web}").stdout


def prepare_user() -> None:
    """Create the test user's home directory, Docker wrappers and `.env` file."""
    for directory in ("bin", "mnt/usb", "mnt/backups", "app"):
        (HERE / directory).mkdir(parents=True, exist_ok=True)
    for name in ("docker", "docker-compose"):
        (HERE / "bin" / name).write_text(CLIENT.format(name=name))
        (HERE / "bin" / name).chmod(0o755)
    settings = (f"DB_IMAGE={IMAGE}", f"WEB_IMAGE={IMAGE}", *read_engine_settings())
    (LAB / EXAMPLE / ".env").write_text("\n".join(settings) + "\n")
    # Programs on the machine have a /var/lib of their own, on the same disk as the engine's.
    run_successfully(f"mkdir -p /var/lib/docker; chown -R {READER}:{READER} {HOME} .", as_root=True)


def start_example() -> None:
    """Start the small cluster and the example application with the manual's commands."""
    prepare_user()
    base = os.environ["DATABASE_IMAGE"]
    context = "../../../tests/harness/containers/database"
    run_successfully(f"docker build -q --build-arg DATABASE_IMAGE={base} -t {IMAGE} {context}\n")
    run_successfully("\n".join(["cd ../../..", *read_start_commands()]))
    run_manual_section("compose#example-nextcloud", LAB / EXAMPLE)


def remove_cluster() -> None:
    """Remove all containers and volumes, and restart Docker so that it forgets the plugin."""
    run_successfully("rm -rf ~/.config")
    DockerHost().remove()
    (LAB / EXAMPLE / "strongroom.unlock").unlink(missing_ok=True)


def remove_example() -> None:
    """Remove the cluster, the volume plugin's registration and the test user's home."""
    remove_cluster()
    (ROOT / "etc/docker/plugins/strongroom.spec").unlink(missing_ok=True)
    shutil.rmtree(HERE)


def list_project_containers(project: str) -> set[str]:
    return set(
        run_successfully(
            f"docker ps -q --filter label=com.docker.compose.project={project}"
        ).split()
    )


def assert_rotation_arrives(value: str) -> None:
    run_successfully(f"printf {value} | strongroom secret rotate admin-password")
    assert run_in_container("web", "cat /run/secrets/admin-password") == value
