"""Test the guided lab on real processes: its output, its detection of failures, and its cleanup."""

import base64
import io
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
from cryptography import x509

from strongroom.lab.machine.installation import STARTED_BY
from strongroom.lab.machine.layout import HOST, MARKER
from strongroom.lab.machine.processes import identity_of
from strongroom.lab.probes.disk_search import needles, search
from strongroom.lab.runtime.stage import SERVICES, Idea
from strongroom.lab.scenarios import SCENARIOS, TOPICS, TOUR
from strongroom.lab.terminal.narrator import Narrator
from tests.harness.documentation.pages import read_section
from tests.harness.host.other_systems import without_noswap
from tests.harness.repetition.elsewhere import run_twice
from tests.harness.training.lab_place import (
    REPOSITORY,
    TIMEOUT_S,
    LabSandbox,
    create_lab_sandbox,
    run_to_completion,
)
from tests.harness.training.tour import (
    find_screen_faults,
    list_commands,
    list_named_ideas,
    split_steps,
    take_tour,
)

ALL_SHOWN, DIFFERS, UNUSABLE, NOT_SHOWN = 0, 1, 2, 3
SHORT = ("--scenario", "hostile-app")
EVIDENCE = (
    r"strongroom join .*m2.token .*=> .*the join token is not accepted",
    r"secret create .* created.* service create .* on 1 of 1 .* node2 -q => twitter-credential$",
    r"findmnt .*=> FSTYPE OPTIONS tmpfs ro,.* ls .*=> .* -r--r----- .* red-password$",
    r"--service blue .*No such file.* --reuid=24102 .*Permission denied .*--reuid=24101 .*=> 32 ",
    r"twitter-credential => node2: 200 .* red-password => node2: 403 ",
    r"store_record .* value \.{3}[0-9a-f]{60} .*red-password \S+ => \$ grep .*=> \S+decoy.txt$",
    r"first (\w{8}) .*=> unlock key \1 .* root key \w{8} .* key 1 .* 3 secret .* does not open",
    r"service update red --certificate .*=> .* on 2 of 2 nodes in",
    r"--service blue .* call .*=> refused by red \(red's certificate \w{8}\)$",
    r"secret rotate .*=> version 2 on .*answers 200 .*answers 401$",
    r"secret create .* update twitter --secret-rm .* --secret-add .*=> .* on 1 of 1 node in",
    r"=> leader (m\d) \$ kill -9 \d+ # \1 .* rotate .*=> version 2 on .*=> leader (?!\1)m\d$",
    r"kill -9 .* secret rotate .*=> strongroom: error: no majority .* wc .*=> 32 ",
    r"=> locked \$ strongroom unlock .* unlocked .* secret rotate .*=> version 2 on ",
)
"""One pattern per screen of the tour, matched against its commands as `$ command => output`."""


@pytest.fixture
def place() -> Iterator[LabSandbox]:
    with create_lab_sandbox() as made:
        yield made


def copy_lab_with_edit(directory: Path, file: str, before: str, after: str) -> Path:
    """Copy the project into `directory`, and return that directory.

    In the copy of `lab/<file>`, the text `before` is replaced with `after`.
    """
    shutil.copytree(REPOSITORY / "lab", directory / "lab")
    shutil.copytree(REPOSITORY / "strongroom", directory / "strongroom", symlinks=True)
    for name in (".tools", "agent", "cluster", "pyproject.toml"):
        (directory / name).symlink_to(REPOSITORY / name)
    changed = directory / "lab" / file
    content = changed.read_text()
    assert before in content
    changed.write_text(content.replace(before, after))
    return directory


@pytest.mark.needs_root
def test_lab_fails_if_a_revoked_credential_still_works(place: LabSandbox) -> None:
    lying = copy_lab_with_edit(
        place.root, "apps/third_party_api.py", "self._revoked.add(number)", "del number"
    )
    done = place.run("--scenario", "stolen-worker", "--engine", "sqlite", repository=lying)
    assert done.returncode == DIFFERS, done.stdout + done.stderr
    (differing,) = set(re.findall(r"^  DIFFERS   (.*)$", done.stdout, re.MULTILINE))
    assert "401" in differing


@pytest.mark.needs_root
def test_lab_fails_if_red_does_not_check_the_callers_name(place: LabSandbox) -> None:
    careless = copy_lab_with_edit(
        place.root, "apps/mutual_tls.py", "is_allowed = is_service(peer, who)", "is_allowed = True"
    )
    done = place.run("--only", "applications", "--engine", "sqlite", repository=careless)
    assert done.returncode == DIFFERS, done.stdout + done.stderr
    assert set(re.findall(r"^  DIFFERS   (.*):", done.stdout, re.MULTILINE)) == {
        "red refuses blue's call",
        "red saw a valid certificate with blue's name",
    }
    assert [screen.split()[1] for screen in split_steps(done.stdout)] == ["3", "4", "7", "7"]


@pytest.mark.long
@pytest.mark.needs_root
@pytest.mark.parametrize("topic", TOPICS, ids=lambda topic: topic.name)
def test_each_claim_and_idea_can_be_shown_alone(place: LabSandbox, topic) -> None:
    done = place.run("--only", topic.name)
    assert done.returncode == ALL_SHOWN, done.stdout + done.stderr
    shown = {int(screen.split()[1]) for screen in split_steps(done.stdout)}
    assert shown == {TOUR.steps.index(step) + 1 for step in topic.steps}


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--only", "nonsense"], "no claim or idea 'nonsense'; there are distribution,"),
        (["--only", "raft", *SHORT], "--only chooses steps of the tour"),
    ],
)
def test_lab_refuses_a_topic_that_it_cannot_show(place: LabSandbox, words, text: str) -> None:
    done = run_to_completion(place.command(*words))
    assert done.returncode == UNUSABLE
    assert text in done.stderr
    assert not place.layout.state.exists()


@pytest.mark.needs_root
def test_failing_step_shows_the_logs_and_fails_the_lab(place: LabSandbox) -> None:
    broken = copy_lab_with_edit(
        place.root, "runtime/stage.py", "*self.storage.manager_flags", '*("--etcd", "/nonexistent")'
    )
    done = place.run(repository=broken)
    assert done.returncode == DIFFERS, done.stdout + done.stderr
    assert "DIFFERS   the step runs to its end" in done.stdout
    assert "    m1: {" in done.stdout
    assert place.find_leftovers() == []


@pytest.mark.needs_root
def test_new_lab_cleans_up_after_a_killed_lab_but_leaves_unrelated_processes_running(
    place: LabSandbox,
):
    command = place.command("--once", *SHORT)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as killed:
        assert killed.stdout is not None
        for line in killed.stdout:
            if line.startswith("── 2"):
                killed.kill()
                break
    unrelated = place.layout.process_files / "stranger.json"
    start = identity_of(os.getpid())
    unrelated.write_text(f'{{"pid": {os.getpid()}, "identity": "{start}0"}}')
    assert len(place.find_leftovers()) > len(place.layout.ports) // 2
    done = place.run(*SHORT)
    assert done.returncode == ALL_SHOWN, done.stdout + done.stderr
    assert "left by an earlier lab: ended m1" in done.stdout
    assert "stranger" not in done.stdout
    assert place.find_leftovers() == []


def list_tutorial_commands() -> list[tuple[str, str]]:
    """Return each command of the lab's tutorial, with its documented output."""
    text = read_section(REPOSITORY, TOUR.tutorial)
    commands: list[tuple[str, str]] = []
    for block in re.findall(r"```console\n(.*?)```", text, re.DOTALL):
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = part.partition("\n")
            commands.append((command, output))
    return commands


def follow_tutorial(place: LabSandbox, command: str) -> str:
    """Run a command in the lab's environment; return its output as a terminal would show it."""
    done = run_to_completion(["sh", "-c", f". {place.layout.state}/env; {command} 2>&1"])
    return re.sub(r"(?m)^strongroom: ", "", done.stdout)


def mask_durations(text: str) -> str:
    """Replace each duration in the text with TIME."""
    return re.sub(r"[0-9.]+ m?s\b", "TIME", text)


def fetch_page_status(seen: str) -> int:
    """Find the web UI's URL in the lab's output `seen`, request it, and return the HTTP status.

    The URL's host ends in `.localhost`, so, like a browser, this connects to loopback without DNS.
    """
    found = re.search(r"http://(\w+\.localhost:(\d+))(/enter/\w+)", seen)
    assert found is not None
    with closing(HTTPConnection(HOST, int(found[2]))) as connection:
        connection.request("GET", found[3], headers={"Host": found[1]})
        return connection.getresponse().status


def join_lines(text: str) -> str:
    return " ".join(text.replace("\\\n", "").split())


@pytest.mark.needs_root
def test_lab_tour_warns_if_secret_files_can_be_swapped_to_disk(
    place: LabSandbox,
):
    """The test imitates a machine with active swap and no `noswap` mount option. Despite the
    warning, the tour must still demonstrate that services cannot read each other's secrets.
    """
    command = place.command("--once", "--engine", "sqlite")
    done = run_to_completion([*without_noswap(place.root, has_swap=True), *command])
    printed = join_lines(done.stdout)
    assert done.returncode == NOT_SHOWN, done.stdout + done.stderr  # what needs three managers
    not_shown = re.findall(r"^  NOT SHOWN (.*)$", done.stdout, re.MULTILINE)
    assert not any("blue" in claim or "uid" in claim for claim in not_shown), not_shown
    assert re.search(r"--reuid=24102 .*Permission denied", printed)
    assert "Swap is active" in printed.partition("findmnt")[0]
    assert "This tmpfs lacks noswap" in printed
    assert "Swap was not searched" in printed
    assert "sudo" not in printed
    assert place.find_leftovers() == []


@pytest.mark.needs_root
def test_guided_tour_passes_every_check_and_keeps_its_cluster_running(place: LabSandbox) -> None:
    """The tour must pass even if the learner answers its quiz questions wrongly.

    Its cluster stays up so that the learner can run the tutorial's commands in a second terminal.
    """
    with take_tour(place.command(), guess="b") as (lab, seen):
        assert fetch_page_status(seen) == 200
        printed = [follow_tutorial(place, command) for command, _output in list_tutorial_commands()]
        _, _, _, neighbour, _, disks, _, calls, _, rotation, *_ = split_steps(seen)
        for command, output in [*list_commands(neighbour), *list_commands(disks)[1:]]:
            assert follow_tutorial(place, command).split() == output.split()
        expiries = [
            x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
            for file in place.layout.runtime.glob("node?/secrets/*/tls.crt")
        ]
        private = place.layout.private
        files = [file for service in SERVICES for file in private.glob(f"{service.secret}*")]
        files += [place.layout.unlock_key, *private.glob("*.token")]
        unwrapped = "".join(seen.split())
        assert [file.name for file in files if file.read_text().strip() in unwrapped] == []
    assert lab.returncode == ALL_SHOWN, seen
    assert find_screen_faults(seen) == [], seen
    for screen, evidence in zip(split_steps(seen), EVIDENCE, strict=True):
        shown = [f"$ {command} => {output}" for command, output in list_commands(screen)]
        assert re.search(evidence, join_lines(" ".join(shown))), screen
        assert re.search(r"^  OK +\d+ checks( and \d+ controls?)? held$", screen, re.MULTILINE)
    assert re.search(r"calls, [1-9]\d* were accepted and 0 refused", join_lines(rotation))
    assert re.search(r"calls, [1-9]\d* were answered and 0 failed", join_lines(calls))
    assert len(re.findall(r"certificate (\w{8}) replaced (?!\1)\w{8}", calls)) == 2
    assert min(expiries) > datetime.now(UTC) + timedelta(hours=12), "a trainer may pause"
    opening = seen.partition("\n── 1 ")[0]
    assert re.findall(r"^Claim of steps? (\d+)", opening, re.MULTILINE) == ["1", "3", "8"]
    assert re.findall(r"^── (\d+) +Continued: ", seen, re.MULTILINE) == ["6", "7", "8"]
    first_task = f"strongroom lab task leaked-password {place.flags}`"
    assert first_task in seen.rpartition("── ")[2]
    # The values do not end with a line end, and so the page has one more.
    assert [mask_durations(text).rstrip() for text in printed] == [
        mask_durations(output).rstrip() for _command, output in list_tutorial_commands()
    ]
    assert re.findall(r"^(Your guess|Answer)", seen, re.MULTILINE) == [
        "Your guess",
        "Answer",
    ] * len(TOUR.steps)
    assert "Right guesses: 6 of 11." in seen
    assert list_named_ideas(seen) == set(Idea)
    assert "DIFFERS" not in seen
    assert "NOT SHOWN" not in seen
    with pytest.raises(ConnectionRefusedError):
        fetch_page_status(seen)
    assert place.find_leftovers() == []


@pytest.mark.needs_root
def test_lab_stops_all_its_processes_when_its_terminal_is_closed(place: LabSandbox) -> None:
    terminal, inside = pty.openpty()
    with subprocess.Popen(
        place.command("--verbose"),
        stdin=inside,
        stdout=inside,
        stderr=inside,
        start_new_session=True,
    ) as lab:
        os.close(inside)
        with os.fdopen(terminal, "rb+", buffering=0) as person:
            person.write(b"\n")  # no guess
            seen = b""
            while b"strongroom init" not in seen:
                seen += person.read(65_536)
            assert len(place.find_leftovers()) > 1
        lab.send_signal(signal.SIGHUP)
        lab.wait(TIMEOUT_S)
    assert place.find_leftovers() == []


def test_lab_reports_which_process_occupies_its_port_before_deleting_any_file(place: LabSandbox):
    place.layout.runtime.mkdir()
    (place.layout.runtime / MARKER).touch()
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # an earlier lab's TIME_WAIT
        taken.bind((HOST, place.layout.third_party_port))
        taken.listen()
        done = place.run()
    assert done.returncode == UNUSABLE
    assert f"port {place.layout.third_party_port} (the third party's API)" in done.stderr
    assert f"is taken by pid {os.getpid()} (" in done.stderr
    assert (place.layout.runtime / MARKER).exists()


def test_second_lab_in_the_same_directory_is_refused(place: LabSandbox) -> None:
    place.layout.state.mkdir()
    lock = place.layout.lock
    with subprocess.Popen(["flock", str(lock), "cat"], stdin=subprocess.PIPE) as other:
        assert other.stdin is not None
        while run_to_completion(["flock", "--nonblock", str(lock), "true"]).returncode == 0:
            pass
        done = place.run()
        other.stdin.close()
    assert done.returncode == UNUSABLE
    assert "a lab is already running" in done.stderr


def test_lab_lists_its_scenarios_on_request_and_when_refusing_an_unknown_scenario(
    place: LabSandbox,
) -> None:
    listed = run_to_completion(place.command("--list"))
    assert [line.split()[0] for line in listed.stdout.splitlines()] == [
        scenario.name for scenario in SCENARIOS
    ]
    done = run_to_completion(place.command("--scenario", "nonsense"))
    assert done.returncode == UNUSABLE
    assert "there is no scenario 'nonsense'; there are tour, encryption," in done.stderr
    assert not place.layout.state.exists()


def test_lab_started_by_make_suggests_make_commands(place: LabSandbox) -> None:
    """A learner who ran `make lab` must get hints of the form `make lab ARGS=...`. The lab must
    also explain the `Error 1` that make prints when an exercise is not solved yet.
    """
    done = run_to_completion(
        ["env", f"{STARTED_BY}=make", *place.command("task", "leaked-password")]
    )
    assert done.returncode == 1
    assert f'`make lab ARGS="task leaked-password {place.flags}"`' in done.stdout
    assert "the exercise is not solved; make prints it as `Error 1`" in done.stdout
    assert f"{STARTED_BY}=make" in (REPOSITORY / "Makefile").read_text()


def test_lab_shell_requires_a_running_lab_and_a_known_service(place: LabSandbox) -> None:
    down = run_to_completion(place.command("shell", "red"))
    unrelated = run_to_completion(place.command("shell", "purple"))
    assert down.returncode == UNUSABLE
    assert unrelated.returncode == UNUSABLE
    assert "no lab is up; start one with `strongroom lab --directory " in down.stderr
    assert (
        "there is no service 'purple' in the lab; there are red, blue, twitter" in unrelated.stderr
    )


def run_lab_command(place: LabSandbox, line: str) -> None:
    done = run_to_completion(place.command(*line.removeprefix("lab ").split()))
    assert done.returncode == 0, done.stderr


@pytest.mark.needs_root
def test_reset_cleans_up_a_killed_lab_and_keeps_unrelated_files(place: LabSandbox) -> None:
    with subprocess.Popen(
        place.command("--auto", "--verbose"), stdout=subprocess.PIPE, text=True
    ) as killed:
        assert killed.stdout is not None
        for line in killed.stdout:
            if "init --admin-socket" in line:
                refused = run_to_completion(place.command("reset"))
                killed.kill()
                break
    assert refused.returncode == UNUSABLE
    assert f"a lab is already running (pid {killed.pid})" in refused.stderr
    unrelated = place.layout.state / "notes.txt"
    unrelated.write_text("not the lab's")
    assert "ended m1" in run_to_completion(place.command("reset")).stdout
    assert place.find_leftovers() == []
    assert unrelated.exists()
    unrelated.unlink()
    run_twice("lab reset", partial(run_lab_command, place), lambda: sorted(place.root.rglob("*")))
    assert not place.layout.state.exists()


@pytest.mark.long
@pytest.mark.needs_root
def test_lab_runs_from_its_offline_archive_without_a_network(place: LabSandbox) -> None:
    archive = place.root / "bundle.tar"
    list_members = partial(subprocess.check_output, ["tar", "-tf", archive])
    run_twice(f"lab bundle --output {archive}", partial(run_lab_command, place), list_members)
    subprocess.run(["tar", "-xf", archive, "-C", place.root], check=True)
    (copy,) = place.root.glob("strongroom-*")
    assert "Nothing is fetched" in (copy / "OFFLINE.md").read_text()
    assert not (copy / ".tools" / "cosign").exists(), "only the tests need it"
    where = f"--directory {place.layout.state} --runtime {place.layout.runtime}"
    lab = f'make lab ARGS="{where} --scenario hostile-app --auto"'
    without = "ip link set lo up && ! ip route get 192.0.2.1 2>&1 && cd"
    offline = ("unshare", "--net", "sh", "-c")
    done = run_to_completion([*offline, f"{without} {copy} && {lab}"])
    assert done.returncode == ALL_SHOWN, done.stdout + done.stderr
    assert "control: the manager responds to an operator" in done.stdout
    for_tests = run_to_completion([*offline, f"{without} {copy} && make venv"])
    assert for_tests.returncode == 0, for_tests.stderr
    assert place.find_leftovers() == []


@pytest.mark.parametrize("taken", ["state", "runtime"])
def test_lab_refuses_a_directory_with_unrelated_files(place: LabSandbox, taken: str) -> None:
    """The lab empties its working directories, which would destroy a user's files in them."""
    others = getattr(place.layout, taken) / "logs" / "others.log"
    others.parent.mkdir(parents=True)
    others.touch()
    done = place.run()
    assert done.returncode == UNUSABLE
    assert "contains other files" in done.stderr
    assert others.exists()


@pytest.mark.parametrize(
    ("claims", "code"),
    [((1, 1), ALL_SHOWN), ((1, 2), DIFFERS), ((None, 1), NOT_SHOWN), ((None, 2), DIFFERS), ((), 1)],
)
def test_lab_exit_code_reflects_the_worst_result_among_its_checks(
    claims: Sequence[int | None], code: int
):
    out = io.StringIO()
    narrator = Narrator(out)
    for seen in claims:
        if seen is None:
            narrator.not_shown("a claim", "a reason")
        else:
            narrator.observe("a number", seen=seen, expected=1)
    assert narrator.exit_code == code
    assert ("expected 1; observed 2" in out.getvalue()) is (2 in claims)


@pytest.mark.parametrize("before", [b"", b"x", b"xy", b"xyz"])
def test_lab_disk_search_finds_a_secret_stored_as_plain_text_hex_or_base64(
    tmp_path: Path, before: bytes
):
    value, other = b"s3cret/value+that~is?long", b"another-value-that-is-long"
    source, absent = tmp_path / "value", tmp_path / "absent"
    stored = tmp_path / "stored"
    stored.mkdir()
    (stored / "plain").write_bytes(bytes(100) + before + value + b"\n")
    (stored / "hex").write_text((before + value).hex().upper())
    (stored / "base64").write_bytes(base64.b64encode(before + value + b"tail"))
    found, _total = search([stored], {source: value, absent: other})
    assert found == {(source, form): {stored / form} for form in needles(value)}
