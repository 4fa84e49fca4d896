"""Tests the manual's pages on Compose and the small cluster, and the volume plugin, in Docker.

The tests share one cluster, and run in their order. They must run after the lab's tests, because
their power cut also stops the lab's containers.
"""

import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.containers import tutorial
from tests.harness.containers.example import (
    CLUSTER,
    COMPOSE_2,
    EXAMPLE,
    HERE,
    HOME,
    IMAGE,
    KEY,
    LAB,
    READER,
    ROOT,
    SECRET,
    SMALL_CLUSTER,
    assert_rotation_arrives,
    build_shell_command,
    find_container,
    is_web_connected,
    list_project_containers,
    prepare_user,
    read_owner_and_mode,
    read_section_commands,
    remove_cluster,
    remove_example,
    run_in_container,
    run_manual_section,
    run_on_host,
    run_strongroom,
    run_successfully,
    start_example,
    wait_until,
)  # fmt: skip
from tests.harness.containers.machine import PLUGIN_SOCKET
from tests.harness.containers.releases import unpack_previous_release
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.release.history import PREVIOUS_VERSION

pytestmark = pytest.mark.usefixtures("without_lab")

START = "./small-cluster start --key"
SHARED = "strongroom"
"""The Compose project name of the lab, which was a small cluster's default up to 0.9.0."""


def expect_refusal(script: str) -> str:
    done = run_on_host(script)
    assert done.returncode != 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stderr


@pytest.mark.threat("T-127")
def test_small_cluster_is_not_created_if_the_unlock_key_path_is_unsafe_or_unwritable() -> None:
    prepare_user()
    run_successfully(
        'ln -s "$PWD" ~/link; ln -s "$PWD/new" ~/file-link; ln -s ~/unmounted ~/dangling'
    )
    for place, reason in (
        ("unlock.key", "inside the checkout"),
        ("../../../k", "inside the checkout"),
        ("~/link/k", "inside the checkout"),
        ("~/file-link", "inside the checkout"),
        ("~/dangling", "never overwritten"),
        ("~/missing/k", "cannot be created"),
        ("/srv/k", "cannot be created"),
        ("~/app", "not a file"),
        ("''", "name the file"),
    ):
        assert reason in expect_refusal(f"{START} {place}"), place
    assert not re.search(r"(?m)_m1-data$", run_successfully("docker volume ls -q"))


@pytest.fixture(scope="module")
def example() -> Iterator[None]:
    start_example()
    yield
    remove_example()


def test_small_cluster_runs_beside_the_lab_and_survives_the_labs_removal(request) -> None:
    prepare_user()
    tutorial.start_without_demo()
    lab = list_project_containers(SHARED)
    request.getfixturevalue("example")
    assert list_project_containers(SHARED) == lab != set()
    tutorial.add_demo()
    assert "red-password" not in run_strongroom("secret ls -q")
    tutorial.follow_section("clean-up")
    assert f"{SHARED}_" not in run_successfully("docker volume ls -q")
    assert_rotation_arrives("lab-first")


@pytest.mark.usefixtures("example")
def test_documented_compose_project_gets_a_secret_and_its_rotation() -> None:
    place = "compose#give-your-project-a-secret"
    (file,) = re.findall(r"(?s)```yaml\n(.*?)```", read_section(PAGES, place))
    file = file.replace("debian:13", os.environ["BASE_IMAGE"])
    run_successfully(f"mkdir ~/own; cat >~/own/docker-compose.yml <<'END'\n{file}END\n")
    *_, old, _, new = (
        run_successfully(f"cd ~/own; {command}") for command in read_section_commands(place)
    )
    assert "" != old != new != ""
    run_successfully("cd ~/own; docker compose down --volumes --timeout 0")
    run_successfully("strongroom service rm app; strongroom secret rm api-key")


@pytest.mark.usefixtures("example")
def test_unprivileged_container_can_read_its_secret() -> None:
    rights = "--user nobody --cap-drop ALL --security-opt no-new-privileges --read-only"
    volume = "-v compose_db-secrets:/run/secrets"
    read = f"docker run --rm {rights} {volume} --entrypoint cat {IMAGE} {SECRET}\n"
    assert run_successfully(read) == run_in_container("db", f"cat {SECRET}") != ""


@pytest.mark.usefixtures("example")
def test_replacing_a_nodes_key_needs_no_agent_restart_and_keeps_secrets_readable() -> None:
    agent, old = find_container("agent", CLUSTER), run_in_container("web", f"cat {SECRET}")
    started = f"docker inspect --format '{{{{.State.StartedAt}}}}' {agent}"
    before = run_successfully(started)
    run_successfully(f"strongroom node trust node1 | docker exec -i {agent} strongroom-agent trust")
    assert run_in_container("web", f"cat {SECRET}") == old != ""
    run_successfully("printf trusted | strongroom secret rotate admin-password")
    assert run_in_container("web", "cat /run/secrets/admin-password") == "trusted"
    assert run_successfully(started) == before


@pytest.mark.usefixtures("example")
def test_containers_keep_their_secrets_while_the_agent_is_killed_and_restarted() -> None:
    old = run_in_container("web", f"cat {SECRET}")
    assert "strongroom-stand-in" in run_successfully("./small-cluster compose kill agent 2>&1")
    assert run_in_container("web", f"cat {SECRET}") == old != ""
    run_successfully("./small-cluster compose start agent")
    run_successfully("docker compose restart web\n")
    assert run_in_container("web", f"cat {SECRET}") == old


@pytest.mark.usefixtures("example")
def test_small_cluster_keeps_running_if_stop_is_given_a_wrong_unlock_key() -> None:
    running = list_project_containers(CLUSTER)
    assert "Nothing was changed" in expect_refusal("./small-cluster stop --key ~/absent.key")
    assert list_project_containers(CLUSTER) == running


@pytest.mark.usefixtures("example")
def test_removing_a_service_deletes_its_secret_file_from_a_running_container() -> None:
    run_strongroom("service rm web")
    assert run_in_container("web", f"cat {SECRET}") == ""
    assert "`strongroom service ps web`" in run_successfully(
        "docker volume inspect compose_web-secrets\n"
    )
    run_strongroom("service create web --secret db-password --secret admin-password")
    assert run_in_container("web", f"cat {SECRET}") != ""


@pytest.mark.usefixtures("example")
def test_removing_one_compose_project_keeps_the_secret_volumes_of_another() -> None:
    other = "docker compose -p other"
    run_successfully(f"{other} up -d --no-deps db\n")
    assert run_on_host(f"{other} exec -T db cat {SECRET}\n").stdout == run_in_container(
        "db", f"cat {SECRET}"
    )
    run_successfully(f"{other} down --volumes --timeout 2\n")
    assert "other_" not in run_successfully("docker volume ls -q\n")
    assert run_in_container("db", f"cat {SECRET}") != ""


@pytest.mark.usefixtures("example")
def test_secret_is_readable_only_by_its_owner_under_userns_remap() -> None:
    """Docker's `userns-remap` option maps a container's uids to different uids on the host. The
    test starts a Docker daemon with that option, and checks that a secret file's configured owner
    can still read it in a container, while another user cannot.
    """
    etc = Path(os.environ["STRONGROOM_ENGINE_ROOT"]) / "etc"
    for name, line in (
        ("passwd", "mapped:x:100000:100000::/:/bin/false"),
        ("group", "mapped:x:100000:"),
        ("subuid", "mapped:100000:65536"),
        ("subgid", "mapped:100000:65536"),
    ):
        with (etc / name).open("a") as file:
            file.write(f"{line}\n")
    mapped = "docker -H unix:///run/mapped.sock"
    engine = subprocess.Popen(
        [
            "dockerd", "--userns-remap=mapped", "--host=unix:///run/mapped.sock", "--bridge=none",
            "--iptables=false", "--ip6tables=false", "--data-root=/var/lib/mapped",
            "--exec-root=/run/mapped", "--pidfile=/run/mapped.pid", "--log-level=error",
        ]
    )  # fmt: skip
    try:
        wait_until(lambda: run_on_host(f"{mapped} info\n").returncode == 0, "the engine answers")
        run_successfully(f"tar c --files-from /dev/null | {mapped} import - empty\n")
        own = "-o uid=999 -o gid=999 -o mode=0400"
        run_successfully(f"{mapped} volume create -d strongroom -o service=db {own} own\n")
        programs = " ".join(
            f"-v /{folder}:/{folder}:ro" for folder in ("bin", "lib", "lib64", "usr")
        )
        run = f"{mapped} run --rm --network none {programs} -v own:/run/secrets --user"
        assert (
            run_successfully(f"{run} 999:999 empty cat {SECRET}\n")
            == run_in_container("db", f"cat {SECRET}")
            != ""
        )
        assert run_on_host(f"{run} 998:998 empty cat {SECRET}\n").returncode != 0
        run_successfully(f"{mapped} volume rm own\n")
    finally:
        (own_pid,) = Path(f"/proc/{engine.pid}/task/{engine.pid}/children").read_text().split()
        os.kill(int(own_pid), signal.SIGTERM)
        engine.wait()


@pytest.mark.usefixtures("example")
def test_volume_create_refuses_an_invalid_mode() -> None:
    done = run_on_host("docker volume create -d strongroom -o service=db -o mode=256 wrong\n")
    assert done.returncode != 0
    assert "mode takes four octal digits in quotes" in done.stderr
    assert (
        json.loads(run_successfully("docker volume inspect compose_db-secrets\n"))[0]["Driver"]
        == "strongroom"
    )


@pytest.mark.usefixtures("example")
def test_rotation_restarts_a_container_if_its_secret_volume_is_configured_to_do_so() -> None:
    """The option `on-change-restart` is for programs that read their secrets only at startup."""
    options = "-o service=web -o on-change-restart=true"
    admin = "cat /run/secrets/admin-password"
    run_successfully(f"docker volume create -d strongroom {options} once\n")
    once = f"docker run --rm --name once -v once:/run/secrets --entrypoint bash {IMAGE} -c"
    run_successfully(f"{once} 'exit 0'\n")
    run_successfully(f"{once.replace('--rm', '-d')} '{admin}; echo; exec sleep 600'\n")
    wait_until(
        lambda: run_successfully("docker logs once\n").strip(), "the program has read its file"
    )
    run_strongroom("secret rotate admin-password --generate password")
    wait_until(
        lambda: (
            run_successfully("docker logs once\n").split()[-1] == run_in_container("web", admin)
        ),
        "the program has read the new file",
    )
    run_successfully("docker rm -f once && docker volume rm once\n")


WITHOUT_PROPAGATION = """
services:
  agent:
    volumes: ["/run/strongroom-agent:/run/strongroom-agent"]
"""


@pytest.mark.usefixtures("example")
def test_volume_is_refused_if_the_agent_lacks_mount_propagation() -> None:
    """The agent runs in a container, so Docker sees its secret mounts only through mount
    propagation. Without propagation, an application would start with an empty, writable directory
    in place of its secrets.
    """
    project = "./small-cluster compose"
    (LAB / EXAMPLE / "private.yml").write_text(WITHOUT_PROPAGATION)
    run_successfully(f"{project} -f private.yml up -d --no-deps agent\n")
    run_successfully("docker volume create -d strongroom -o service=db unseen\n")
    done = run_on_host(f"docker run --rm -v unseen:/run/secrets --entrypoint true {IMAGE}\n")
    assert done.returncode != 0
    assert "/run/strongroom-agent:/run/strongroom-agent:rshared" in done.stderr
    run_successfully(f"docker volume rm unseen\n{project} up -d --no-deps agent\n")
    assert run_in_container("db", f"cat {SECRET}") != ""


@pytest.mark.usefixtures("example")
@pytest.mark.threat("T-127")
def test_starting_the_cluster_again_changes_nothing_and_leaves_no_copy_of_the_unlock_key() -> None:
    key, running = KEY.read_text(), run_successfully("docker ps -q")
    done = run_on_host(f"{START} /mnt/usb/unlock.key")
    assert done.returncode == 0, done.stderr
    assert "on the same disk as the store" in done.stderr
    assert KEY.read_text() == key
    assert run_successfully("docker ps -q") == running
    assert read_owner_and_mode(KEY) == (READER, 0o600)
    places = [ROOT / "var/lib/docker" / name for name in ("containers", "volumes")]
    search = ["grep", "-rlF", "-D", "skip", "-f", KEY, HERE, LAB / EXAMPLE, *places]
    assert subprocess.run(search, capture_output=True, text=True, check=False).stdout == f"{KEY}\n"


def reply_on_a_terminal(command: str, prompt: str, reply: str) -> str:
    """Run a command on a terminal, type `reply` at its prompt, and return the terminal's output."""
    ours, theirs = pty.openpty()
    shown = ""
    with subprocess.Popen(
        build_shell_command(command), stdin=theirs, stdout=theirs, stderr=theirs
    ) as run:
        while (ready := select.select([ours], [], [], 0.2)[0]) or run.poll() is None:
            shown += os.read(ours, 4096).decode() if ready else ""
            if reply and prompt in shown:
                os.write(ours, f"{reply}\n".encode())
                reply = ""
    os.close(ours)
    os.close(theirs)
    assert run.returncode == 0, shown
    return shown


@pytest.mark.usefixtures("example")
def test_cli_wrapper_reads_secret_values_from_files_pipes_and_a_terminal() -> None:
    run_successfully(
        "umask 077; echo IMPORTED=one >~/app/.env; mkdir ~/'a, b:c'; printf two >~/'a, b:c/value'"
    )
    run_successfully(read_section_commands("small-cluster#files-and-the-command")[0])
    run_successfully(
        "cd ~/'a, b:c'; strongroom secret create relative value; strongroom backup create ."
    )
    run_successfully("printf three | strongroom secret create piped")
    assert "four" not in reply_on_a_terminal("strongroom secret create typed", "Value:", "four")
    (backup,) = (HERE / "a, b:c").glob("*.backup")
    assert read_owner_and_mode(backup) == (READER, 0o600)
    run_successfully("cat ~/a,*/*.backup | strongroom backup verify /dev/stdin")
    (imported,) = (
        name for name in run_strongroom("secret ls -q").split() if name.lower() == "imported"
    )
    names = (imported, "relative", "piped", "typed")
    # As compose calls its provider, which has to find this machine's node without an option.
    options = " ".join(f"--secret={name}" for name in names)
    run_strongroom(f"compose --project-name files up --service=files {options} secrets")
    run_successfully("docker volume create -d strongroom files")
    read = f"docker run --rm -v files:/files -w /files --entrypoint cat {IMAGE} {' '.join(names)}"
    assert run_successfully(f"{read}; docker volume rm files >/dev/null") == "onetwothreefour"


ADOPTED = f"""
services:
  app:
    image: {IMAGE}
    entrypoint: [sh, -c, 'echo "$$API_TOKEN $$QUEUE_PASSWORD"; exec sleep infinity']
    environment: {{API_TOKEN: "${{SHELL_TOKEN}}", DB_PASSWORD: written-in-the-file}}
    env_file: ../outside.env
    network_mode: none
    stop_signal: SIGKILL
"""


@pytest.mark.usefixtures("example")
@pytest.mark.threat("T-76")
def test_compose_adopt_via_cli_wrapper_reads_shell_variables_and_an_external_env_file() -> None:
    run_successfully(
        f"""cd; mkdir adopted newer; echo QUEUE_PASSWORD=from-outside >outside.env
        echo {shlex.quote(COMPOSE_2)} >newer/docker-compose; chmod +x newer/docker-compose
        ln -s "$OLDPWD/strongroom" newer/
        echo {shlex.quote(ADOPTED)} >adopted/compose.yaml; echo 'exit(9)' >adopted/json.py"""
    )
    start = "cd ~/adopted; export PATH=~/newer:$PATH SHELL_TOKEN=from-the-shell PYTHONPATH=.\n"
    run_successfully(start + "\n".join(read_page_commands("adopt#plan-and-apply")))
    removal = "\n".join(read_page_commands("adopt#remove-the-originals"))
    run_successfully(start + removal)
    app = find_container("app", "adopted")
    assert run_successfully(f"docker logs {app}") == "from-the-shell from-outside\n"
    assert "from-the-shell" not in run_successfully(f"docker inspect {app}")
    assert "written-in-the-file" not in (HERE / "adopted/compose.yaml").read_text()
    assert read_owner_and_mode(HERE / "adopted/compose.override.yaml")[0] == READER
    assert "of your own" in run_on_host("./strongroom compose adopt", as_root=True).stderr
    run_successfully(f"{start}docker compose down --volumes; strongroom service rm adopted-app")


@pytest.mark.usefixtures("example")
def test_small_cluster_script_reads_the_same_compose_override_by_whichever_path_it_is_run() -> None:
    override = LAB / EXAMPLE / "strongroom.override.yml"
    override.write_text('services: {m1: {volumes: ["./hooks:/hooks/${DB_IMAGE}"]}}')
    direct = f"docker compose -p {CLUSTER} -f strongroom.yml"
    try:
        resolved = run_successfully(f"{direct} -f {override.name} config")
        for place in (EXAMPLE, SMALL_CLUSTER):
            assert (
                run_successfully(f"cd ../../..; {place}/small-cluster compose config") == resolved
            )
    finally:
        override.unlink()
    assert f"/{EXAMPLE}/hooks" in resolved
    assert f"/hooks/{IMAGE}" in resolved
    manager = find_container("m1", CLUSTER)
    run_successfully(f"{direct} up -d m1")
    assert find_container("m1", CLUSTER) == manager


@pytest.mark.usefixtures("example")
def test_installed_cli_connects_with_the_small_clusters_saved_credentials() -> None:
    """A `strongroom` command that is installed on the host must work with the credentials that the
    `small-cluster` script saved in ~/.config. The test uses an existing installation of the
    command; tools/test_wheel.sh tests installing it.
    """
    command = read_section_commands("small-cluster#the-installed-command")[-1].removeprefix(
        "~/.local/strongroom/bin/"
    )
    copy = f"cp -r {HOME}/.config /tmp/copy; XDG_CONFIG_HOME=/tmp/copy"
    assert "node1" in run_successfully(f"{copy} {command}; rm -r /tmp/copy", as_root=True)


OPEN = "import sys, http.client as h; c = h.HTTPConnection('127.0.0.1', 8000, timeout=10);\
c.request('GET', sys.argv[1], headers={'Host': sys.argv[2]}); print(c.getresponse().status)"


@pytest.mark.usefixtures("example")
def test_web_page_and_manager_ports_are_published_on_loopback_only() -> None:
    (command,) = read_section_commands("small-cluster#web-page")
    run_successfully(command.replace(" up ", " up -d "))
    page = find_container("page", CLUSTER)
    wait_until(
        lambda: "/enter/" in run_successfully(f"docker logs {page}"), "the page has an address"
    )
    ((host, path),) = re.findall(
        r"http://(\S+)(/enter/\w+)", run_successfully(f"docker logs {page}")
    )
    assert run_successfully(f'python -c "{OPEN}" {path} {host}', as_root=True) == "200\n"
    ports = run_successfully(f"docker port {page}; docker port {find_container('m1', CLUSTER)}")
    assert sorted(ports.split()[2::3]) == [f"127.0.0.1:{port}" for port in (7443, 7444, 8000)]
    run_successfully(f"docker rm -f {page}")


@pytest.mark.usefixtures("example")
def test_restoring_a_backup_on_a_new_machine_delivers_the_applications_secret_files() -> None:
    old = run_in_container("web", f"cat {SECRET}")
    run_strongroom("node update node1 --label-add room=cellar")
    assert re.search(
        r"verified:? +(yes|true)", run_manual_section("small-cluster#backup"), re.IGNORECASE
    )
    assert read_owner_and_mode(KEY.with_name("recovery.key")) == (READER, 0o600)
    run_successfully("./small-cluster compose down --volumes --timeout 2")
    assert list((ROOT / "var/lib/docker/volumes").glob(f"{CLUSTER}_*")) == []
    remove_cluster()
    run_successfully("./small-cluster compose up --no-start m1")
    assert f"{CLUSTER}_m1-data" in run_successfully("docker volume ls -q")
    run_successfully("./small-cluster compose down --volumes")
    key = KEY.read_text()
    assert "never overwritten" in expect_refusal(f"{START} /mnt/usb/unlock.key --own-project")
    output = run_successfully(
        f"{read_section_commands('small-cluster#restore')[0]} 2>&1", directory=LAB / SMALL_CLUSTER
    )
    run_successfully("docker compose up -d")
    (admit_key,) = re.findall(r"(?m)^  (strongroom backup rights admit recovery-key/.*)$", output)
    run_successfully(admit_key)
    wait_until(is_web_connected, "the application logs in")
    assert run_in_container("web", f"cat {SECRET}") == old
    assert KEY.read_text() == key
    assert "cellar" in run_strongroom("node ls --format json")
    assert "has a cluster already" in expect_refusal(
        read_section_commands("small-cluster#restore")[0]
    )


@pytest.fixture(scope="module")
def cluster_in_shared_project(example: None) -> None:
    """Replace the test cluster with one of the previous release that has the lab's project name.
    Then start a container named `kept` that mounts a secret from it.
    """
    remove_cluster()
    run_successfully(
        f"""{START} ~/earlier.key
        printf old | strongroom secret create old; strongroom service create old --secret old
        docker volume create -d strongroom old
        docker run -d --name kept -v old:/files --entrypoint sleep {IMAGE} infinity""",
        directory=unpack_previous_release() / EXAMPLE,
    )


def assert_start_repairs(value: str) -> None:
    assert run_successfully("docker exec kept cat /files/old") not in {"", value}
    run_successfully(
        f"{START} ~/earlier.key --own-project; printf {value} | strongroom secret rotate old"
    )
    assert run_successfully("docker exec kept cat /files/old") == value
    assert f"{CLUSTER}_" not in run_successfully("docker volume ls -q")


@pytest.mark.usefixtures("cluster_in_shared_project")
def test_upgraded_small_cluster_keeps_the_project_name_that_it_shares_with_the_lab():
    manager = find_container("m1", SHARED)
    assert_start_repairs("upgraded")
    assert find_container("m1", SHARED) not in {manager, ""}
    assert run_strongroom("status --admin-socket --quiet") == "serving\n"


@pytest.mark.usefixtures("cluster_in_shared_project")
def test_small_cluster_recovers_after_the_compose_lab_overwrote_its_manager_container() -> None:
    tutorial.follow_section("start-without-the-demo")
    assert run_successfully(f"docker ps -aq --filter volume={SHARED}_m1-data") == ""
    assert_start_repairs("repaired")


@pytest.mark.usefixtures("cluster_in_shared_project")
def test_small_cluster_can_be_restarted_after_deleting_a_lab_that_shares_its_project_name() -> None:
    # While the agent uses their network, docker-compose 1.29 stops before it deletes volumes.
    run_successfully("./small-cluster compose stop agent")
    tutorial.follow_section("clean-up")
    assert find_container("m1", SHARED) == ""
    assert_start_repairs("cleaned")
    assert f"{SHARED}_lab-" not in run_successfully("docker volume ls -q")


@pytest.mark.usefixtures("example")
def test_upgrade_of_a_cluster_started_with_docker_compose_up_needs_the_current_unlock_key() -> None:
    remove_cluster()
    compose = "docker compose -p strongroom -f strongroom.yml"
    run_successfully(
        f"{compose} build --quiet; {compose} up -d; docker wait $({compose} ps -aq bootstrap)",
        directory=unpack_previous_release() / EXAMPLE,
    )
    operator = f"docker exec -i {find_container('operator', SHARED)} strongroom"
    assert PREVIOUS_VERSION in run_successfully(f"{operator} --version")
    run_successfully(
        f"printf old | {operator} secret create old; {operator} service create old --secret old"
    )
    run_successfully("docker volume create -d strongroom old")
    run_successfully(f"docker run -d --name kept -v old:/files --entrypoint sleep {IMAGE} 600")
    run_successfully(f"{operator} key unlock rotate first --output /tmp/key")
    run_successfully(
        f"umask 077; docker exec {find_container('operator', SHARED)} cat /tmp/key >~/present.key"
    )

    manager, done = find_container("m1", SHARED), run_on_host(f"{START} ~/first.key")
    assert "if that key was replaced" in done.stderr
    assert "is saved" not in done.stdout
    assert done.returncode == 1
    assert find_container("m1", SHARED) == manager

    commands = read_page_commands("upgrade#upgrade-the-small-cluster")
    run_successfully("\n".join(commands).replace("/mnt/usb/unlock.key", "~/present.key"))
    assert json.loads(run_strongroom("status --format json"))["format"] == NEWEST_FORMAT
    assert run_successfully("docker exec kept cat /files/old") == "old"
    run_successfully("printf new | strongroom secret rotate old")
    assert run_successfully("docker exec kept cat /files/old") == "new"


@pytest.mark.usefixtures("example")
def test_cluster_started_with_docker_compose_up_can_switch_to_an_agent_on_the_host() -> None:
    """Release 0.2.0 told users to start the cluster with `docker compose up`. The `small-cluster`
    script must take over such a cluster, and save its unlock key to a file.
    """
    remove_cluster()
    KEY.unlink()
    compose = "docker compose -p strongroom -f strongroom.yml"
    run_successfully(f"{compose} up -d; docker wait $({compose} ps -aq bootstrap)")
    assert f"{START} FILE" in run_successfully(f"{compose} logs bootstrap")
    assert "only copy of the unlock key" in expect_refusal("./small-cluster stop")
    key = run_successfully(f"{compose} exec -T m1 cat /run/unlock/key")
    operator = f"{compose} exec -T operator strongroom"
    run_successfully(
        f"printf old | {operator} secret create old; {operator} service create old --secret old"
    )
    *as_reader, join = read_section_commands("small-cluster#the-agent-on-the-host")
    run_successfully("\n".join(as_reader), directory=LAB / SMALL_CLUSTER)
    assert KEY.read_text() == key
    assert read_owner_and_mode(KEY) == (READER, 0o600)
    assert find_container("agent", SHARED) == ""
    read = f"docker run --rm -v old:/run/secrets --entrypoint cat {IMAGE} /run/secrets/old"
    on_the_host = f"""
        {join} >&2
        strongroom-agent run --docker-plugin --manager 127.0.0.1:7443 >&2 &
        trap 'kill $!; wait; rm -rf /var/lib/strongroom-agent' EXIT
        timeout 60 sh -c 'until [ -S {PLUGIN_SOCKET} ]; do sleep 0.1; done'
        docker volume create -d strongroom old >&2; {read}; docker volume rm old >&2
    """
    assert run_successfully(on_the_host, as_root=True) == "old"
