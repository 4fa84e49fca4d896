"""The lab image runs the tour, the exercises and `strongroom dev` as the README describes."""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
import yaml

from strongroom.lab.tasks.registry import task_named
from tests.harness.clusters.dev import Terminal, User
from tests.harness.documentation.how_to_pages import ROOT, read_page_commands
from tests.harness.training.lessons import FIVE_IDEAS, LEAKS, list_exercises, read_plan

TIMEOUT_S = 600
PROMPT_TIMEOUT_S = 180
ENVIRONMENT = os.environ | {"COMPOSE_PROJECT_NAME": "laptop"}
RUN = ("docker-compose", "run", "--rm", "-T", "lab")
FETCH = """
import json, sys
from http.client import HTTPConnection
address, port, path, headers = sys.argv[1:]
connection = HTTPConnection(address, int(port), timeout=60)
try:
    connection.request("GET", path, headers=json.loads(headers))
except ConnectionRefusedError:
    sys.exit(print(json.dumps({"status": "refused"})))
response = connection.getresponse()
cookie = response.getheader("set-cookie", "").partition(";")[0]
print(json.dumps({"status": response.status, "cookie": cookie, "body": response.read().decode()}))
"""
OTHER_ADDRESS = ("docker", "network", "inspect", "bridge", "--format", "{{json .IPAM.Config}}")
THIS_MACHINE, OTHER_MACHINE = "192.0.2.1", "192.0.2.7"
FORWARD = f"""
import asyncio, sys
async def copy(source, sink):
    while data := await source.read(65536):
        sink.write(data)
    sink.close()
async def connect(reader, writer):
    far_reader, far_writer = await asyncio.open_connection("{THIS_MACHINE}", 8080)
    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))
async def main():
    await asyncio.start_server(connect, "{OTHER_MACHINE}", 8080)
    print(flush=True)
    await asyncio.to_thread(sys.stdin.read)
asyncio.run(main())
"""
"""A TCP proxy from the second machine to the trainer's board, which runs until its input ends.
Student and trainer share one Docker engine here, and without the userland proxy no container
reaches another's published port."""
ROOM = f"""
ip netns add room
ip link add to-room type veth peer name eth0 netns room
ip address add {THIS_MACHINE}/24 dev to-room
ip link set to-room up
nsenter --net=/run/netns/room ip address add {OTHER_MACHINE}/24 dev eth0
nsenter --net=/run/netns/room ip link set eth0 up
"""
JOIN = re.compile(r"(strongroom lab class join \S+ \S+) NAME")
BUILD, SAVE, LOAD, CHECK, SECOND_TERMINAL, START_BOARD, RUN_LESSON, COMPOSE_LESSON, _ = (
    read_page_commands("teach-a-class")
)
COMPOSE_CLASS = COMPOSE_LESSON.replace("lesson", "class")
COMPOSE_LAB = COMPOSE_LESSON.replace("lesson", "lab")
UNPRIVILEGED = ("Uid:\t64020", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1")
"""The lines that /proc/PID/status must contain for an unprivileged process."""


def attempt(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        words,
        input=stdin,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def run(*words: str, stdin: str = "") -> str:
    done = attempt(*words, stdin=stdin)
    assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
    return done.stdout


def fetch(address: str, port: int, path: str, **headers: str) -> dict[str, Any]:
    """Send an HTTP GET request from the Docker host; return its status, cookie and body."""
    words = ("on-host", "python", "-ISc", FETCH, address, str(port), path, json.dumps(headers))
    return json.loads(run(*words))


def find_other_address() -> str:
    """Return a non-loopback IP address of the Docker host."""
    return str(ip_network(json.loads(run(*OTHER_ADDRESS))[0]["Subnet"])[1])


def find_page(shown: str) -> tuple[str, str]:
    """Return the host and path of the one-time login URL in the terminal output `shown`."""
    ((host, path),) = re.findall(r"http://(\S+:8000)(/enter/\w+)", shown)
    return host, path


def list_containers() -> list[str]:
    project = f"label=com.docker.compose.project={ENVIRONMENT['COMPOSE_PROJECT_NAME']}"
    listing = ("docker", "ps", "--all", "--quiet", "--filter")
    return run(*listing, project).split() + run(*listing, "name=^lesson$").split()


@pytest.fixture(scope="module", autouse=True)
def _image() -> Iterator[None]:
    run("docker-compose", "build", "--quiet", "lab")
    yield
    run(
        "docker-compose",
        "--profile",
        "lab",
        "--profile",
        "class",
        "--profile",
        "board",
        "--profile",
        "lesson",
        "down",
        "--volumes",
        "--remove-orphans",
    )
    run("docker", "volume", "rm", "--force", "strongroom-lesson")


def split_command(command: str) -> list[str]:
    """Split a command from the manual into words, using `docker-compose` for `docker compose`."""
    return command.replace("docker compose", "docker-compose").split()


@contextmanager
def open_terminal(place: Path, command: str) -> Iterator[Terminal]:
    words = split_command(command)
    with closing(Terminal(User(place, place), *words, env=ENVIRONMENT)) as terminal:
        try:
            yield terminal
        finally:
            for container in list_containers():
                attempt("docker", "rm", "--force", container)
            terminal.process.kill()
            terminal.process.wait()


def enter(terminal: Terminal, line: str, prompt: str) -> str:
    terminal.type(f"{line}\n")
    # Docker sets the window's size after the start, and bash then prints its last prompt again.
    terminal.read_until("\n", PROMPT_TIMEOUT_S)
    return terminal.read_until(prompt, PROMPT_TIMEOUT_S)


@pytest.mark.threat("T-129")
def test_lab_container_started_as_in_the_readme_runs_an_exercise_and_a_dev_cluster(
    tmp_path: Path,
):
    demo, command = re.findall(
        r"^docker compose run .*$", (ROOT / "README.md").read_text(), re.MULTILINE
    )
    assert read_page_commands("../tutorial/compose#start")[0] == demo
    # docker-compose 1.29 lacks the flag, and the image is new. test_rootless.py types it.
    command = command.replace(" --build", "")
    (in_tutorial,) = read_page_commands("../tutorial/lab#run-the-lab-in-docker")
    assert in_tutorial.replace(" --build", "") == command
    with open_terminal(tmp_path, command) as terminal:
        assert "strongroom lab task --list" in terminal.read_until("lab# ", PROMPT_TIMEOUT_S)
        (container,) = list_containers()
        (found,) = json.loads(run("docker", "inspect", container))
        assert not found["HostConfig"]["Privileged"]
        assert found["Mounts"] == []
        assert list(found["NetworkSettings"]["Networks"]) == ["laptop_lab"]
        assert "Seccomp:\t2" in run("docker", "exec", container, "cat", "/proc/1/status")

        host, path = find_page(enter(terminal, "strongroom lab task rotate", "task$ "))
        assert fetch(find_other_address(), 8000, path, Host=host)["status"] == "refused"
        assert fetch("127.0.0.1", 8000, path, Host="localhost:8000")["status"] == 421
        foreign = {"Host": host, "Origin": "http://localhost:9"}
        assert fetch("127.0.0.1", 8000, path, **foreign)["status"] == 403
        cookie = fetch("127.0.0.1", 8000, path, Host=host)["cookie"]
        assert fetch("127.0.0.1", 8000, path, Host=host)["status"] == 403
        assert "twitter" in fetch("127.0.0.1", 8000, "/picture", Host=host, Cookie=cookie)["body"]

        assert "code 1" in enter(terminal, "check; echo code $?", "task$ ")
        for line in task_named("rotate").solution.splitlines():
            enter(terminal, line, "task$ ")
        assert "code 0" in enter(terminal, "check; echo code $?", "task$ ")
        enter(terminal, "exit", "lab# ")

        # The next cluster's page has the same port.
        dev = ":/lab# "  # how its prompt ends
        host, path = find_page(enter(terminal, "strongroom dev", dev))
        cookie = fetch("127.0.0.1", 8000, path, Host=host)["cookie"]
        enter(terminal, "echo $((6 * 7))x | strongroom secret create db-password", dev)
        enter(terminal, "strongroom service create web --secret db-password", dev)
        read = "strongroom-agent exec --service web -- cat /run/secrets/db-password"
        assert "42x" in enter(terminal, read, dev)
        listed = fetch("127.0.0.1", 8000, "/secrets", Host=host, Cookie=cookie)
        assert "db-password" in listed["body"]
        enter(terminal, "exit", "lab# ")
        terminal.type("exit\n")
        assert terminal.process.wait(TIMEOUT_S) == 0
        assert list_containers() == []


@pytest.mark.control("T-129", without="./docker-compose.yml")
def test_web_page_is_exposed_if_its_port_is_published_on_all_addresses(tmp_path: Path) -> None:
    wide = {"services": {"lab": {"ports": ["8001:8000"]}}}
    (Path(os.environ["STRONGROOM_LAB"]) / "wide.yml").write_text(yaml.safe_dump(wide))
    files = "-f docker-compose.yml -f wide.yml"
    command = f"docker compose {files} run --rm --service-ports lab strongroom dev"
    with open_terminal(tmp_path, command) as terminal:
        host, path = find_page(terminal.read_until("(strongroom dev) ", PROMPT_TIMEOUT_S))
        assert fetch(find_other_address(), 8000, path, Host=host)["status"] == "refused"
        assert fetch(find_other_address(), 8001, path, Host=host)["status"] == 200


@pytest.fixture(scope="module")
def room() -> Iterator[tuple[str, ...]]:
    """Simulate a student's laptop with a network namespace. Yield the command prefix that runs a
    command in it.

    Like a laptop in a classroom, it can reach the Docker host, but not the networks of its
    containers.
    """
    run("docker-compose", "build", "--quiet", "class")
    run(*split_command(BUILD))
    run("on-host", "sh", "-ec", ROOM)
    yield ("on-host", "nsenter", "--net=/run/netns/room")
    run("on-host", "sh", "-ec", "ip link del to-room; ip netns del room")


@pytest.mark.threat("T-171")
@pytest.mark.control("T-171", without="./docker-compose.yml")
def test_classroom_container_can_reach_other_machines_but_standalone_lab_container_cannot(
    room: tuple[str, ...],
):
    listen = ("--listen", OTHER_MACHINE, "--file", "/tmp/room.key")
    # The board ends when its input does.
    until_eof = ("sh", "-c", '"$@" & cat; kill $!', "sh")
    command = [*room, *until_eof, "strongroom", "lab", "class", "page", *listen]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, **pipes, text=True) as board:
        (join,) = JOIN.findall(board.stdout.readline() + board.stdout.readline())
        closed = attempt(*RUN, *join.split(), "bob")
        assert "cannot be reached" in closed.stdout + closed.stderr
        assert "You are in the class" in run(*RUN[:-1], "class", *join.split(), "bob")


@pytest.fixture
def join(tmp_path: Path, room: tuple[str, ...]) -> Iterator[str]:
    """Start the web page on which a trainer follows a class's progress. Yield the command with
    which the student alice joins that class.
    """
    start_board = f"{START_BOARD.replace(OTHER_MACHINE, THIS_MACHINE)} --file {tmp_path.name}.key"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen([*room, "python", "-ISc", FORWARD], **pipes) as forwarder,
        open_terminal(tmp_path, start_board) as trainer,
    ):
        forwarder.stdout.readline()
        printed = trainer.read_until("Solutions are off", PROMPT_TIMEOUT_S)
        (board,) = json.loads(run("docker", "inspect", *list_containers()))
        assert board["HostConfig"]["CapDrop"] == ["ALL"]
        assert board["HostConfig"]["CapAdd"] is None
        (line,) = JOIN.findall(printed)
        run(*room, *line.split(), "bob", "--student", "/tmp/bob.key")
        yield f"{line.replace(THIS_MACHINE, OTHER_MACHINE)} alice"


def solve_in_class(student: Terminal, name: str, prompt: str = "lab$ ") -> None:
    """Solve the lab exercise `name` in a student's terminal. Check that both the student's web page
    and the trainer's progress page show it as solved.
    """
    solved_before = fetch(find_other_address(), 8080, "/")["body"].count(">solved<")
    host, path = find_page(enter(student, f"strongroom lab task {name}", "task$ "))
    assert fetch(find_other_address(), 8000, path, Host=host)["status"] == "refused"
    cookie = fetch("127.0.0.1", 8000, path, Host=host)["cookie"]
    assert "turned solutions off" in enter(student, "solution", "task$ ")
    enter(student, f"bash -c {shlex.quote(task_named(name).solution)}", "task$ ")
    assert "It is on the trainer's board" in enter(student, "check", "task$ ")
    assert "MITRE" in fetch("127.0.0.1", 8000, "/task", Host=host, Cookie=cookie)["body"]
    assert fetch(find_other_address(), 8080, "/")["body"].count(">solved<") > solved_before
    enter(student, "exit", prompt)


def remove_terminal_flags(command: str) -> list[str]:
    return split_command(command.replace(" -it ", " -i ").replace("--service-ports", "-T"))


@pytest.mark.parametrize(
    ("start", "prompt", "task"),
    [
        (RUN_LESSON, "lab$ ", "kubernetes-manifest"),
        (COMPOSE_LESSON, "lab$ ", "move-it"),
        (COMPOSE_CLASS, "lab# ", "git-history"),
    ],
    ids=["docker-run", "lesson", "class"],
)
def test_documented_classroom_commands_let_a_student_join_and_solve_an_exercise(
    tmp_path, join, start, prompt, task
):
    run(
        *remove_terminal_flags(start), *join.split()
    )  # the volume keeps the key for the next container
    with open_terminal(tmp_path, start) as student:
        student.read_until(prompt, PROMPT_TIMEOUT_S)
        solve_in_class(student, task, prompt)


@pytest.mark.threat("T-171")
@pytest.mark.usefixtures("room")
@pytest.mark.parametrize("start", [RUN_LESSON, COMPOSE_LESSON], ids=["docker-run", "compose"])
def test_lesson_container_has_no_root_and_no_capabilities(tmp_path: Path, start: str) -> None:
    with open_terminal(tmp_path, start) as student:
        student.read_until("lab$ ", PROMPT_TIMEOUT_S)
        status = enter(student, "cat /proc/self/status", "lab$ ")
        (found,) = json.loads(run("docker", "inspect", *list_containers()))
    for line in (*UNPRIVILEGED, "Seccomp:\t2"):
        assert line in status
    assert "unconfined" not in str(found["HostConfig"]["SecurityOpt"])
    assert [mount["Type"] for mount in found["Mounts"]] == ["volume"]


@pytest.mark.control("T-171", without="./docker-compose.yml")
@pytest.mark.usefixtures("room")
def test_lesson_container_can_gain_privileges_without_its_security_options() -> None:
    read = ("cat", "/proc/self/status")
    guarded = run(*remove_terminal_flags(COMPOSE_LESSON), *read)
    assert [line in guarded for line in UNPRIVILEGED] == [True, True, True]
    bare = run("docker", "run", "--rm", "strongroom-lesson", *read)
    assert [line in bare for line in UNPRIVILEGED] == [True, False, False]


def test_lessons_run_from_a_docker_image_loaded_from_a_tar_file(tmp_path, join, monkeypatch):
    tasks = dict.fromkeys([*list_exercises(FIVE_IDEAS), *list_exercises(LEAKS)])
    (scenario,) = re.findall(r"`(strongroom lab --scenario \S+)`", read_plan(LEAKS))

    monkeypatch.setitem(ENVIRONMENT, "STRONGROOM_DIRECTORY", "../../tmp")  # outside the clone
    run(*SAVE.split())
    run("docker", "image", "rm", "strongroom-lesson")
    run(*LOAD.split())
    run("on-host", "rm", "lesson.tar")
    assert "What was observed" in run(*CHECK.split())
    with open_terminal(tmp_path, RUN_LESSON) as student:
        student.read_until("lab$ ", PROMPT_TIMEOUT_S)
        enter(student, join, "lab$ ")
        for name in tasks:
            solve_in_class(student, name)

        host, path = find_page(enter(student, scenario, "Press Enter"))
        cookie = fetch("127.0.0.1", 8000, path, Host=host)["cookie"]
        assert "twitter" in fetch("127.0.0.1", 8000, "/picture", Host=host, Cookie=cookie)["body"]
        student.type("\x03")
        student.read_until("lab$ ", PROMPT_TIMEOUT_S)
        assert "code 0" in enter(student, f"{scenario} --auto; echo code $?", "lab$ ")


@pytest.mark.usefixtures("room")
def test_homework_works_in_the_students_container(tmp_path: Path) -> None:
    page = (ROOT / "docs/tutorial/first-application.md").read_text()
    *prepare, start = re.findall(
        r"(?ms)^\(strongroom dev\) \$ ([^\n]*<<'END'.*?^END|[^\n]*)", page.partition("## Rotate")[0]
    )
    *_, rotate = read_page_commands("../tutorial/first-application#rotate-the-password")
    dev = "(strongroom dev) $ "
    with open_terminal(tmp_path, RUN_LESSON) as student:
        student.read_until("lab$ ", PROMPT_TIMEOUT_S)
        exports = re.findall(r"export [^\r\n]*", enter(student, "strongroom dev", dev))
        for command in prepare:
            enter(student, command, dev)
        enter(student, start, "logging in with hunter2")
        run(*remove_terminal_flags(SECOND_TERMINAL), stdin="\n".join([*exports, rotate]))
        student.read_until("logging in with correct-horse", PROMPT_TIMEOUT_S)


def type_in_second_terminal(place: Path, docker_exec: str, *lines: str) -> None:
    """Open a shell in a running container with the command `docker_exec`. Type each of `lines` into
    it, and assert that they all succeed.
    """
    with closing(Terminal(User(place, place), *docker_exec.split(), env=ENVIRONMENT)) as terminal:
        terminal.read_until(":/lab", PROMPT_TIMEOUT_S)
        terminal.type("\n".join(["set -e", *lines, "echo $((6 * 7))x; exit\n"]))
        terminal.read_until("42x", PROMPT_TIMEOUT_S)
        assert terminal.process.wait(TIMEOUT_S) == 0


@pytest.mark.usefixtures("room")
@pytest.mark.parametrize(
    "start", [COMPOSE_LAB, COMPOSE_LESSON, RUN_LESSON], ids=["lab", "lesson", "docker-run"]
)
def test_printed_commands_connect_a_second_terminal_to_the_dev_cluster(tmp_path: Path, start: str):
    with open_terminal(tmp_path, start) as first:
        first.read_until("Strongroom's repository", PROMPT_TIMEOUT_S)
        shown = enter(first, "strongroom dev", "(strongroom dev) ")
        type_in_second_terminal(
            tmp_path,
            *re.findall(r"(?m)^  ((?:docker|export) .*)", shown),
            "printf from-the-second | strongroom secret create db",
            "strongroom service create web --secret db",
            "strongroom-agent exec --service web -- strongroom-agent get db",
        )
        enter(first, "cat $STRONGROOM_DEV/secrets/web/db", "from-the-second")


def test_printed_commands_connect_a_second_terminal_to_the_tour(tmp_path: Path) -> None:
    with open_terminal(tmp_path, f"{COMPOSE_LAB} strongroom lab --scenario failover") as first:
        first.type("\n" * 50)
        first.read_until("The lab stays up", TIMEOUT_S)
        shown = " ".join(first.read_until("Logs", PROMPT_TIMEOUT_S).split())
        type_in_second_terminal(tmp_path, *re.findall(r"`(.*?)`", shown))


def test_lab_image_does_not_set_the_web_pages_listen_address() -> None:
    variables = run("docker", "image", "inspect", "--format", "{{.Config.Env}}", "strongroom-lab")
    assert "STRONGROOM_UI" not in variables
    assert "PATH=" in variables


@pytest.mark.parametrize("scenario", ["tour", "hostile-app"])
def test_lab_scenario_passes_all_its_checks_in_the_image(scenario: str) -> None:
    """Each lab scenario checks its own results, and exits with an error if a check fails or is
    skipped for lack of a capability. A successful run thus shows that the Docker image has all that
    the scenario needs.
    """
    assert "  OK  " in run(*RUN, "strongroom", "lab", "--auto", "--scenario", scenario)
