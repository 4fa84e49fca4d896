"""Search for leaks of known random values (canaries) that were created, mounted and rotated.

The tests search engine files, logs, error bodies, command lines, environments, temporary and run
directories, API responses, swap and core dumps. As a control, each search must find a planted copy.
The manager's keys are searched for too, except in temporary directories.
"""

import base64
import contextlib
import json
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.https_client import request
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    Credential,
    Process,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.tracing import is_traceable_by_same_user, read_locked_kb
from tests.harness.security.attacker import RawSession, join_node
from tests.harness.security.leaks import collect_keys, list_encodings, list_key_encodings

NAME = "canary-name-b7"
SERVICE = "canary-service-b7"
NODE = "canary-node-b7"
NODE_LABEL = re.compile(rb'[{,]node="([^"]*)"')


def contains_any(path: Path, needles: set[bytes]) -> bool:
    try:
        content = path.read_bytes()
        # etcd preallocates 64 MB of zeros. Keep 100 of them, which is more than any needle has.
        content = content[: len(content.rstrip(b"\0")) + 100]
    except OSError:
        return False
    return any(needle in content for needle in needles)


def find_files_with(root: Path, needles: set[bytes], excluded: tuple[Path, ...] = ()) -> list[Path]:
    """Return the files under `root` that contain a needle, skipping the `excluded` directories."""
    return [
        path
        for path in sorted(root.rglob("*"))
        if not any(path.is_relative_to(directory) for directory in excluded)
        and path.is_file()
        and contains_any(path, needles)
    ]


def find_proc_files_with(needles: set[bytes], names: tuple[str, ...]) -> list[str]:
    """Return the files /proc/PID/NAME that contain a needle, for each NAME in `names`."""
    return [
        f"{path}"
        for process in Path("/proc").iterdir()
        if process.name.isdigit()
        for path in (process / name for name in names)
        if contains_any(path, needles)
    ]


@dataclass
class Canaries:
    """The secret values and keys that leak tests search for, and the cluster that has them."""

    cluster: RunningCluster
    values: list[bytes]
    keys: dict[str, bytes] = field(default_factory=dict)
    errors: bytes = b""
    needles: set[bytes] = field(default_factory=set)
    started_s: float = field(default_factory=lambda: Clock().now_s())

    def list_processes(self) -> list[Process]:
        return [*self.cluster.managers, *self.cluster.agents]


@pytest.fixture(scope="module", params=["sqlite", "etcd"])
def canaries(request: pytest.FixtureRequest) -> Iterator[Canaries]:
    entropy = Entropy()
    values = [b"canary-" + entropy.token(12).hex().encode() + entropy.token(8) for _ in range(3)]
    hard = resource.getrlimit(resource.RLIMIT_CORE)
    # Let the daemons inherit a limit that allows core dumps, so they must prevent dumps themselves.
    resource.setrlimit(resource.RLIMIT_CORE, (hard[1], hard[1]))
    try:
        with running_cluster(agents=1, engine=request.param, needs_isolation=False) as cluster:
            canaries = Canaries(cluster, values)
            send_canaries(canaries)
            canaries.keys = collect_keys(cluster)
            canaries.needles = list_key_encodings(canaries.keys.values()).union(
                *map(list_encodings, values)
            )
            yield canaries
    finally:
        resource.setrlimit(resource.RLIMIT_CORE, hard)


def send_canaries(canaries: Canaries) -> None:
    """Create, rotate and fetch secrets with canary values; also send one in invalid requests."""
    cluster, (first, second, third) = canaries.cluster, canaries.values
    agent = cluster.agents[0]
    cluster.create_secret(NAME, first)
    cluster.create_service(SERVICE, 20_003, NAME)
    cluster.rotate(NAME, second)
    assert agent.read(SERVICE, NAME) == second
    node = Credential.load_from_node(agent.data_dir)
    assert request_secret(cluster, SERVICE, NAME, node).body["value"] == second
    unassigned_node, _ = join_node(cluster, "stranger")
    for path, body, credential in (
        (f"/v1/secrets?name={NAME}", third, None),
        ("/v1/secrets?name=-bad-", third, None),
        ("/v1/secrets/no-such/versions", third, None),
        (f"/v1/secrets/{NAME}/versions", third * 30_000, None),
        (f"/v1/secrets/{NAME}/versions", third, node),
        ("/v1/services", b'{"valeu": "' + third.hex().encode() + b'"}', None),
        (
            "/v1/issue",
            b'{"service": "x", "secret": "' + third.hex().encode() + b'"}',
            unassigned_node,
        ),
    ):
        response = cluster.call("POST", path, body, credential=credential)
        assert response.status >= 400
        canaries.errors += repr((response.body, response.headers)).encode()
    send_in_settings(cluster, third.hex())
    # Restart the agent while the value is mounted.
    agent.kill()
    agent.start()
    wait_until(lambda: agent.text().count("link.opened") == 2, "the agent is back")
    assert agent.read(SERVICE, NAME) == second


def send_in_settings(cluster: RunningCluster, word: str) -> None:
    """Set and remove commands, a URL and a generator's format that contain `word`."""
    for health in ({"command": ["/bin/check", word]}, {"url": f"http://127.0.0.1:9/?key={word}"}):
        settings = {"health": health, "on_change": {"command": ["/bin/reload", word]}}
        cluster.ok("POST", "/v1/services", {"name": "idle", "replicas": 0, **settings})
        cluster.ok("DELETE", "/v1/services/idle")
    schedule = {"generator": word + "{b:32}", "every_s": 86_400}
    cluster.ok("PUT", f"/v1/secrets/{NAME}/schedule", schedule)
    cluster.ok("DELETE", f"/v1/secrets/{NAME}/schedule")


def list_mounts(canaries: Canaries) -> tuple[Path, ...]:
    return tuple(agent.secrets for agent in canaries.cluster.agents)


@pytest.mark.headline
@pytest.mark.threat("T-01")
def test_storage_engine_files_contain_no_plaintext_secret_value_or_name(canaries: Canaries) -> None:
    """The search covers the encrypted key file, and all files of the running storage engine."""
    needles = canaries.needles | {NAME.encode(), SERVICE.encode(), b"20003"}
    for manager in canaries.cluster.managers:
        data = manager.base / "data"
        planted = data / "engine" / "planted"
        planted.write_bytes(b"\x00" * 99 + base64.b64encode(b"x" + canaries.values[0]) + b"\x00")
        assert find_files_with(data, needles) == [planted]
        planted.unlink()
        assert sum(path.stat().st_size for path in data.rglob("*") if path.is_file()) > 10_000


@pytest.mark.headline
@pytest.mark.needs_root
def test_service_reads_its_secret_from_a_tmpfs_of_its_own(canaries: Canaries) -> None:
    mount = canaries.cluster.agents[0].mount(SERVICE)
    assert (mount / NAME).read_bytes() == canaries.values[1]
    assert (mount / NAME).stat().st_dev != mount.parent.stat().st_dev
    argv = ["stat", "--file-system", "--format=%T", mount / NAME]
    assert subprocess.check_output(argv, text=True) == "tmpfs\n"


@pytest.mark.headline
@pytest.mark.threat("T-18")
def test_no_value_is_on_the_disk_of_a_manager_or_node(canaries: Canaries) -> None:
    base = canaries.cluster.base
    own = list_mounts(canaries)
    assert find_files_with(base, canaries.needles, excluded=own) == []
    # The control: without the exception for the mounts the same search finds the file.
    assert {path.name for path in find_files_with(own[0], canaries.needles)} == {NAME}
    planted = base / "planted.log"
    planted.write_bytes(b"x" * 5 + canaries.values[1].hex().encode())
    assert find_files_with(base, canaries.needles, excluded=own) == [planted]
    planted.unlink()


@pytest.mark.threat("T-49")
def test_leak_search_finds_each_planted_key_in_each_encoding(
    canaries: Canaries, tmp_path: Path
) -> None:
    assert sum(name.endswith(".private_key") for name in canaries.keys) == 3, "of the authorities"
    planted = tmp_path / "planted.log"
    for name, key in canaries.keys.items():
        shown = f"failed with {key!r}"
        for leak in (
            key,
            key.hex().encode(),
            base64.b64encode(key),
            base64.urlsafe_b64encode(b"x" + key),
            shown.encode(),
            repr(bytearray(key)).encode(),
            json.dumps({"event": shown}).encode(),
            repr(shown).encode(),
        ):
            planted.write_bytes(b"before " + leak + b" after")
            assert contains_any(planted, canaries.needles), name
    planted.unlink()


@pytest.mark.threat("T-18")
def test_no_temporary_file_contains_a_secret_value(canaries: Canaries) -> None:
    places = (Path("/tmp"), Path("/var/tmp"), Path("/dev/shm"))  # searched, not used
    with contextlib.ExitStack() as stack:
        planted = []
        for place, value in zip(places, canaries.values, strict=True):
            file = stack.enter_context(tempfile.NamedTemporaryFile(dir=place, prefix="planted-"))
            file.write(b"\x00" * 7 + base64.b64encode(value))
            file.flush()
            planted.append(Path(file.name))
        assert find_temporary_files_with_canary(canaries, places) == planted, "and in no other file"


def find_temporary_files_with_canary(canaries: Canaries, places: tuple[Path, ...]) -> list[Path]:
    """Return the recently changed files in `places`, outside the cluster, that contain a canary.

    Mounts below the places are not searched: reading from another root's /proc may never end. Only
    the values are searched for, because other programs may have written gigabytes there.
    """
    needles = set().union(*map(list_encodings, canaries.values))
    return [
        path
        for place in places
        for path in _list_files_changed_since(
            place, canaries.started_s, (canaries.cluster.base, *list_mounts(canaries))
        )
        if contains_any(path, needles)
    ]


def _list_files_changed_since(
    place: Path, started_s: float, own: tuple[Path, ...]
) -> Iterator[Path]:
    """Yield the files modified since `started_s`. Uses scandir, as there may be a million."""
    device = place.stat().st_dev
    directories, skipped = [str(place)], set(map(str, own))
    while directories:
        entries: list[os.DirEntry[str]] = []
        with contextlib.suppress(OSError), os.scandir(directories.pop()) as found:
            entries = list(found)
        for entry in entries:
            with contextlib.suppress(OSError):  # what goes away meanwhile
                if entry.is_dir(follow_symlinks=False):
                    directories += [entry.path] if entry.path not in skipped else []
                elif entry.is_file():
                    status = entry.stat()
                    if status.st_mtime >= started_s and status.st_dev == device:
                        yield Path(entry.path)


@pytest.mark.threat("T-18")
def test_error_responses_do_not_echo_secret_values(canaries: Canaries) -> None:
    third = canaries.values[2]
    needles = canaries.needles
    assert len(canaries.errors) > 500
    assert [needle for needle in needles if needle in canaries.errors] == []
    # Control: the search would find a value that a response echoed, in each encoding.
    for echo in ({"input": third}, {"input": third.hex()}, {"input": base64.b64encode(third)}):
        kept = canaries.errors + repr((echo, {})).encode()
        assert [needle for needle in needles if needle in kept], echo


@pytest.mark.threat("T-42")
@pytest.mark.threat("T-45")
@pytest.mark.threat("T-224")
def test_audit_log_and_metrics_contain_no_secret_value(canaries: Canaries) -> None:
    """The secret's name appears in the audit log, but must not appear in the metrics."""
    beginnings = {value[:31] for value in canaries.values}
    page = canaries.cluster.ok("GET", "/v1/audit")
    assert page["next"] is None
    audit = repr(page).encode()
    assert NAME.encode() in audit
    changes = [change for entry in page["entries"] for change in entry.get("changes", ())]
    hidden = {change["setting"] for change in changes if change["new"] == "removed"}
    assert hidden == {"health-cmd", "health-url", "on-change-command", "generate"}
    assert [needle for needle in canaries.needles | beginnings if needle in audit] == []
    metrics, node_id = fetch_metrics_with_lagging_node(canaries.cluster)
    (delivered,) = [
        line for line in metrics.splitlines() if line.startswith(b"strongroom_deliveries_total ")
    ]
    assert float(delivered.split()[1]) >= 2
    secrets = canaries.needles | beginnings | {NAME.encode(), SERVICE.encode(), NODE.encode()}
    assert [needle for needle in secrets if needle in metrics] == []
    assert set(NODE_LABEL.findall(metrics)) == {node_id.encode()}


def fetch_metrics_with_lagging_node(cluster: RunningCluster) -> tuple[bytes, str]:
    """Add a node that never acknowledges its assignment; return the metrics and the node's id."""

    def metrics() -> bytes:
        return bytes(cluster.call("GET", "/metrics").body["value"])

    credential, node_id = join_node(cluster, NODE)
    session = RawSession(cluster.managers[0], credential)
    try:
        session.hello()
        service = {"name": f"{SERVICE}-behind", "uid": 20_004, "gid": 20_004}
        constraints = [f"node.name=={NODE}"]
        references = [{"source": NAME}]
        cluster.ok(
            "POST", "/v1/services",
            {**service, "references": references, "constraints": constraints},
        )  # fmt: skip
        wait_until(lambda: NODE_LABEL.search(metrics()), "a node that is behind")
        return metrics(), node_id
    finally:
        session.close()
        cluster.ok("DELETE", f"/v1/nodes/{NODE}")


@pytest.mark.threat("T-18")
def test_admin_get_requests_return_no_secret_value_or_key(canaries: Canaries) -> None:
    cluster = canaries.cluster
    assert cluster.operator is not None
    described = cluster.call("GET", "/openapi.json").body["paths"]
    paths = [path for path, methods in described.items() if "get" in methods and "{" not in path]
    paths += [f"/v1/secrets/{NAME}", f"/v1/secrets/{NAME}/where", f"/v1/services/{SERVICE}/tasks"]
    read = b"".join(
        request(
            [cluster.managers[0].api], "GET", path, context=cluster.operator.context(),
            trust_domain=TRUST_DOMAIN, timeout_s=60,
        ).body
        for path in sorted(paths)
        if path != "/v1/events"  # never ends; its entries are those of the audit
    )  # fmt: skip
    assert NAME.encode() in read, "the control: names are shown"
    assert {"/metrics", "/v1/audit"} <= set(paths)
    assert [needle for needle in canaries.needles if needle in read] == []


@pytest.mark.threat("T-18")
@pytest.mark.threat("T-21")
@pytest.mark.needs_root
def test_daemon_memory_and_secret_mounts_are_protected_from_swapping(canaries: Canaries) -> None:
    """Test machines have no swap to search, so this checks memory locks and `noswap` mounts."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as control:
        assert read_locked_kb(control.pid) == 0, "the control: a plain process locks nothing"
        for process in canaries.list_processes():
            assert read_locked_kb(process.pid) > 0
            status = Path(f"/proc/{process.pid}/status").read_text()
            swapped = next(line for line in status.splitlines() if line.startswith("VmSwap"))
            assert swapped.split()[1] == "0"
        assert control.stdin is not None
        control.stdin.write(b"\n")
    options = [line for line in Path("/proc/mounts").read_text().splitlines() if SERVICE in line]
    assert options, "the service's mount is there"
    assert [line for line in options if "noswap" not in line] == []


@pytest.mark.threat("T-18")
def test_no_command_line_or_environment_contains_a_secret_value(canaries: Canaries) -> None:
    planted = {**os.environ, "PLANTED": canaries.values[0].hex()}
    command = [sys.executable, "-c", "import time; time.sleep(60)", canaries.values[1].hex()]
    with subprocess.Popen(command, env=planted) as control:
        try:
            wait_until(
                lambda: len(find_proc_files_with(canaries.needles, ("cmdline", "environ"))) == 2,
                "the planted values are found, and nothing else",
            )
            shown = find_proc_files_with(canaries.needles, ("cmdline", "environ"))
        finally:
            control.kill()
    assert {Path(path).parent.name for path in shown} == {str(control.pid)}


# This test must run last, because it aborts the cluster's processes.
@pytest.mark.threat("T-18")
@pytest.mark.threat("T-29")
@pytest.mark.needs_root
def test_crashed_manager_or_agent_leaves_no_core_dump(canaries: Canaries, tmp_path: Path) -> None:
    """A core dump would contain secrets, so the daemons lower their inherited core size limit.

    They also become non-dumpable, which blocks ptrace and /proc too. As a control, plain Python
    does dump core under the inherited limit.
    """
    dumped = crash_unhardened_process(tmp_path)
    for process in canaries.list_processes():
        assert read_core_limit(process.pid) == 0
        assert not is_traceable_by_same_user(process.pid)
        cwd = Path(f"/proc/{process.pid}/cwd").resolve()
        before = set(cwd.iterdir()) | set(dumped)
        os.kill(process.pid, signal.SIGABRT)
        assert process.child is not None
        status = process.child.wait(30)
        assert status == -signal.SIGABRT
        places = {cwd, *(path.parent for path in dumped)}
        new = {path for place in places for path in place.iterdir()} - before
        assert [path for path in new if contains_any(path, canaries.needles)] == []
        assert [path for path in new if path.name.startswith("core")] == []
    own = list_mounts(canaries)
    assert find_files_with(canaries.cluster.base, canaries.needles, excluded=own) == []


def read_core_limit(pid: int) -> int:
    """Return a process's soft limit on the size of core dumps, or -1 if it is unlimited."""
    for line in Path(f"/proc/{pid}/limits").read_text().splitlines():
        if line.startswith("Max core file size"):
            soft = line.split()[4]
            return -1 if soft == "unlimited" else int(soft)
    raise AssertionError("no such limit")


def crash_unhardened_process(directory: Path) -> list[Path]:
    """Abort an unhardened process and return its core files; none if the kernel pipes dumps."""
    pattern = Path("/proc/sys/kernel/core_pattern").read_text().strip()
    script = "import os, sys; sys.stdin.read(); os.abort()"
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE) as crashed:
        assert read_core_limit(crashed.pid) != 0
        assert is_traceable_by_same_user(crashed.pid)
    assert crashed.returncode == -signal.SIGABRT
    if pattern.startswith("|"):
        return []  # a helper takes it; the processes' own limits are what is checked then
    place = Path(pattern).parent if pattern.startswith("/") else directory
    wait_until(lambda: any(place.glob("core*")), "a core file", timeout_s=30)
    return sorted(place.glob("core*"))
