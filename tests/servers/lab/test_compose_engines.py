"""How any_engine.sh and `small-cluster` handle container engines without memlock or noswap.

Compose is real, and the engine is a mock. tests/systems/rootless/test_rootless.py has a real one.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.clients.config_readers import require_compose

REPOSITORY = Path(__file__).resolve().parents[3]
ANY_ENGINE = "lab/compose/any_engine.sh"
SMALL_CLUSTER = "packaging/small-cluster/small-cluster"
SETTINGS = "docs/examples/compose"
DOCKER = """#!/bin/sh
case "$*" in
compose*" build "*) touch "$HOME/built"; exit 1 ;;
compose*) shift; exec docker-compose "$@" ;;
info*) echo "$ENGINE" ;;
import*) cat >/dev/null ;;
ps*service=agent*) printf %s "$AGENT" ;;
"volume ls"*) echo "$VOLUME" ;;
"volume inspect"*) echo "$VOLUME map[o:size=4m,noswap type:tmpfs]" ;;
ps*volume=clone_lab-unlock) echo 0123abcd ;;
run*memlock*) echo "$MEMLOCK_ERROR" ;;
run*noswap*) echo "$NOSWAP_ERROR" ;;
esac
"""
ROOTLESS = {"ENGINE": "[name=seccomp name=rootless]"}
NO_MEMLOCK = {"MEMLOCK_ERROR": "error setting rlimit type 8: operation not permitted"}
NO_NOSWAP = {"NOSWAP_ERROR": "failed to mount local volume: data: noswap: invalid argument"}


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    clone = tmp_path / "clone"
    for directory in ("lab/compose", "packaging/small-cluster"):
        shutil.copytree(REPOSITORY / directory, clone / directory)
    for name in ("docker-compose.yml", "Dockerfile"):
        shutil.copy(REPOSITORY / name, clone)
    (clone / SETTINGS).mkdir(parents=True)
    (tmp_path / "docker-compose").symlink_to(require_compose().resolve())
    add_program(clone, "docker", DOCKER)
    return clone


def add_program(clone: Path, name: str, text: str) -> None:
    (clone.parent / name).write_text(text)
    (clone.parent / name).chmod(0o755)


def run_shell(clone: Path, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": f"{clone.parent}:{os.defpath}", "HOME": str(clone.parent), **variables}
    return subprocess.run(
        ["sh", "-c", line],
        cwd=clone,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def resolve_compose(clone: Path, command: str) -> dict:
    return json.loads(run_shell(clone, f"{command} config --format json").stdout)


def list_protections(project: dict, agent: str) -> list[bool]:
    """Return which protections against swapping a parsed Compose file enables.

    The three booleans say whether the manager may lock its memory, whether all tmpfs volumes have
    the `noswap` option, and whether the agent refuses volumes that can be swapped.
    """
    options = [
        volume["driver_opts"]["o"]
        for volume in project["volumes"].values()
        if "driver_opts" in volume
    ]
    return [
        project["services"]["m1"]["ulimits"]["memlock"] == -1,
        all("noswap" in option for option in options),
        not project["services"][agent].get("environment", {}).get("STRONGROOM_ALLOW_SWAP"),
    ]


@pytest.mark.threat("T-203")
def test_engine_compatibility_script_disables_swap_protection_only_for_the_lab(clone: Path):
    assert list_protections(resolve_compose(clone, "docker compose"), "node1") == [True] * 3
    small_cluster = resolve_compose(clone, f"{SMALL_CLUSTER} compose")
    assert run_shell(clone, ANY_ENGINE).returncode == 0
    assert list_protections(resolve_compose(clone, "docker compose"), "node1") == [False] * 3
    assert resolve_compose(clone, f"{SMALL_CLUSTER} compose") == small_cluster
    by_hand = resolve_compose(clone, "docker compose -f packaging/small-cluster/strongroom.yml")
    assert list_protections(by_hand, "agent") == [True] * 3


@pytest.mark.control("T-203", without="packaging/small-cluster/small-cluster")
def test_small_cluster_setup_would_lose_swap_protection_if_it_shared_the_lab_settings(clone: Path):
    run_shell(clone, ANY_ENGINE)
    assert (
        list_protections(resolve_compose(clone, f"{SMALL_CLUSTER} compose"), "agent") == [True] * 3
    )
    script = clone / SMALL_CLUSTER
    script.write_text(script.read_text().replace(f"=$checkout/{SETTINGS}", "=$checkout"))
    weakened = list_protections(resolve_compose(clone, f"{SMALL_CLUSTER} compose"), "agent")
    assert weakened == [False, False, True]


def test_lab_images_are_never_pulled(clone: Path) -> None:
    services = resolve_compose(clone, "docker compose --profile '*'")["services"]
    assert "lesson" in services
    assert {service.get("pull_policy") for service in services.values()} == {"never"}


@pytest.mark.parametrize("last_line", ["", "\nSTRONGROOM_MEMLOCK=-1", "\n# no newline"])
def test_any_engine_sh_is_idempotent_and_keeps_unrelated_settings(
    clone: Path, last_line: str
) -> None:
    (clone / ".env").write_text(f"STRONGROOM_PAGE=8001{last_line}")
    run_shell(clone, ANY_ENGINE)
    once = (clone / ".env").read_text()
    assert run_shell(clone, f"cd lab && ../{ANY_ENGINE}").returncode == 0
    assert (clone / ".env").read_text() == once
    lab = resolve_compose(clone, "docker compose --profile page")
    assert lab["services"]["page"]["command"][-1] == "8001"
    assert list_protections(lab, "node1") == [False] * 3


def test_any_engine_sh_refuses_to_run_while_the_lab_is_running(clone: Path) -> None:
    done = run_shell(clone, ANY_ENGINE, VOLUME="clone_lab-unlock")
    assert done.returncode == 1
    assert not (clone / ".env").exists()
    assert run_shell(clone, ANY_ENGINE, VOLUME="clone_unlock").returncode == 0, "a small cluster's"


def start_small_cluster(clone: Path, **variables: str) -> tuple[bool, str]:
    """Run the script `small-cluster start` in `clone`, a copy of the repository. Return whether the
    script got as far as building the Docker images, and its standard error.
    """
    done = run_shell(clone, f"{SMALL_CLUSTER} start --key ~/key", **variables)
    return (clone.parent / "built").exists(), done.stderr


@pytest.mark.parametrize(
    ("engine", "setting"),
    [
        (NO_MEMLOCK, "STRONGROOM_MEMLOCK=65536"),
        (NO_NOSWAP, "STRONGROOM_NOSWAP="),
    ],
)
def test_starting_a_cluster_without_swap_protection_requires_an_explicit_setting(
    clone, engine, setting
):
    assert not start_small_cluster(clone, **engine)[0]
    (clone / SETTINGS / ".env").write_text(f"{setting}\n")
    assert start_small_cluster(clone, **engine) == (True, "")


def test_rootless_docker_is_refused_only_for_new_installations(clone: Path):
    assert not start_small_cluster(clone, **ROOTLESS)[0]
    assert start_small_cluster(clone, **ROOTLESS, AGENT="0123abcd")[0]


def test_docker_without_memory_locking_is_tolerated_if_a_compose_override_file_exists(clone: Path):
    (clone / SETTINGS / "strongroom.override.yml").write_text("services: {}\n")
    is_built, messages = start_small_cluster(clone, **NO_MEMLOCK)
    assert is_built is True
    assert "STRONGROOM_MEMLOCK" in messages


@pytest.mark.parametrize(
    ("engine", "named"),
    [
        ("Podman Engine", "Podman"),
        ("Docker Desktop /var/lib/docker", "Docker Desktop"),
        ("Ubuntu Core 22 /var/snap/docker/common/var-lib-docker", "snap"),
        ("Fedora Linux /var/lib/docker [name=selinux]", "SELinux"),
    ],
)
def test_untested_container_engine_gets_warning(clone: Path, engine: str, named: str) -> None:
    is_built, messages = start_small_cluster(clone, ENGINE=engine)
    assert is_built is True
    assert named in messages


def test_cluster_setup_script_requires_gnu_coreutils_on_macos(clone: Path):
    add_program(clone, "uname", "#!/bin/sh\necho Darwin\n")
    realpath = f'#!/bin/sh\n[ "$1" != -m ] && exec {shutil.which("realpath")} "$@"\n'
    add_program(clone, "realpath", realpath)
    is_built, messages = start_small_cluster(clone)
    assert is_built is False
    assert "coreutils" in messages
    (clone.parent / "realpath").unlink()
    is_built, messages = start_small_cluster(clone)
    assert is_built is True
    assert "made for Linux" in messages


def resolve_key_mount(clone: Path, directory: str, file: str) -> dict:
    """Return the bind mount through which the `unlocker` container would read the unlock key.

    The key's location, `file` in `directory`, is first written to the settings in the format of
    release 0.6.0.
    """
    (clone / SETTINGS / "strongroom.unlock").write_text(f"1000:1000\n{directory}\n{file}\n")
    mounts = resolve_compose(clone, f"{SMALL_CLUSTER} compose")["services"]["unlocker"]["volumes"]
    (mount,) = [mount for mount in mounts if mount["type"] == "bind"]
    return mount


@pytest.mark.threat("T-206")
@pytest.mark.parametrize(
    ("directory", "file", "source"),
    [
        ("/run", "/run/media/ada/Ada's stick: 2/keys/key", "/run/media"),
        ("/run", "/run/media/sdb1/key", "/run/media"),
        ("/run", "/run/media/key", "/run"),
        ("/run", "/run/media2/stick/key", "/run"),
        ("/run", "/run/user/1000/share/key", "/run"),
        ("/mnt/a:b", "/mnt/a:b/run/media/usb/key", "/mnt/a:b"),
    ],
)
def test_auto_unlock_container_gets_a_parent_directory_of_the_key_as_a_read_only_mount(
    clone, directory, file, source
):
    mount = resolve_key_mount(clone, directory, file)
    assert mount["source"] == source
    assert mount["target"] == f"/host{source}"
    assert mount["read_only"] is True
    assert mount["bind"]["propagation"] == "rslave"
    assert mount["bind"].get("create_host_path", False) == (source != directory)


@pytest.mark.parametrize(
    ("words", "is_on_host"),
    [
        ("--context rita image sign sha256:ab --ssh-key key", True),
        ("-q image check --service db shop/db:1", True),
        ("--context=rita image withdraw --yes db", True),
        ("image ls db", True),
        ("image check db@sha256:ab sha256:cd --service db", False),
        ("image withdraw --signer rita --id 1 --key SHA256:ab --format json", False),
        ("image add digests.sig", False),
        ("secret rm image sign db", False),
    ],
)
def test_cli_wrapper_runs_a_command_on_the_host_only_if_it_needs_docker_or_ssh_keygen(
    clone, words, is_on_host
):
    (clone / SMALL_CLUSTER).with_name("run-on-host.sh").write_text('shift; printf %s "$*"')
    done = run_shell(clone, f"packaging/small-cluster/strongroom {words}")
    assert done.returncode == 0
    assert done.stdout == (words if is_on_host else "")


def test_uninstall_succeeds_with_a_warning_if_the_docker_image_is_missing(clone):
    """Without the image, the script cannot check for leftover mounts."""
    if Path("/etc/docker/plugins/strongroom.spec").exists():
        pytest.skip("this machine has a spec file, for which the script would build the image")
    add_program(clone, "docker", '#!/bin/sh\n[ "$1" != image ]\n')
    leftover = clone / SETTINGS / "strongroom.unlock"
    leftover.touch()
    done = run_shell(clone, f"{SMALL_CLUSTER} uninstall --yes")
    assert done.returncode == 0, done.stderr
    assert not leftover.exists()
    assert "were not checked" in done.stderr


UPGRADED_MANAGER = """#!/bin/sh
case "$*" in
compose*" build "* | compose*" up -d --no-deps m1") ;;
compose*" up "*) exit 1 ;;
compose*) shift; exec docker-compose "$@" ;;
ps*service=m1*) echo 0123abcd ;;
exec*"strongroom status"*) cat "$HOME/state" ;;
exec*"strongroom unlock") echo "$UNLOCKED" >"$HOME/state"; [ "$UNLOCKED" = waiting ] ;;
esac
"""


@pytest.mark.parametrize(
    ("unlocked", "code", "advice"),
    [("waiting", 0, "waits for the others"), ("starting", 1, "is unlocked, but does not serve")],
    ids=["older managers serve", "the store is full"],
)
def test_small_cluster_start_returns_at_a_manager_that_cannot_upgrade_its_store_yet(
    clone: Path, unlocked: str, code: int, advice: str
) -> None:
    add_program(clone, "docker", UPGRADED_MANAGER)
    (clone.parent / "key").touch(0o600)
    for state in ("locked", "waiting"):
        (clone.parent / "state").write_text(state)
        done = run_shell(clone, f"{SMALL_CLUSTER} start --key ../key", UNLOCKED=unlocked)
        assert done.returncode == code, done.stderr
        assert advice in done.stdout + done.stderr
