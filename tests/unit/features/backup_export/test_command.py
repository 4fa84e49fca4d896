"""`strongroom backup export` writes values only to memory, and `secret import` reads them back."""

import json
import os
import pty
import shutil
import sys
import tempfile
from base64 import b64decode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.client.context_files import Context
from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.features.backup_export import writing
from strongroom.cluster.features.backup_export.export_format import (
    BATCH_BYTES,
    BATCH_SECRETS,
    INDEX,
    ExportedSecret,
    encode_batches,
)
from strongroom.cluster.features.imports.formats import read_entries
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.unit.backup.lab import BackupLab
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import CommandResult, Run

VECTORS = Path(__file__).parents[3] / "vectors"
KNOWN = json.loads((VECTORS / "backup_v2.json").read_text())
FILES = (str(VECTORS / "backup_v2_whole.bin"), str(VECTORS / "backup_v2.bin"))
EXPORT = ("backup", "export", *FILES, "--recovery-key-file", "-")
KEY = KNOWN["recovery_key"].encode()
AWKWARD = {
    "binary": bytes(range(256)),
    "DB_PASSWORD.txt": b"\xef\xbb\xbfpassword\r\n",
    "db-password": b"\n",
    "0": b"\0",
    "a" * 64: b"-----BEGIN X-----\nYQ==\n-----END X-----\n" * 3,
    "sops": b"ENC[AES256_GCM,data:x]",
    "age": b"age-encryption.org/v1\n",
    **{f"largest-{number}": bytes([number]) * VALUE_LIMIT for number in range(9)},
}
Piped = Callable[..., tuple[CommandResult, bytes]]


@pytest.fixture
def memory() -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(dir="/dev/shm"))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def disk() -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(dir="/var/tmp"))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def piped(run: Run) -> Piped:
    """A function that runs a command with a pipe as stdout, and returns its result and output."""

    def run_into_pipe(*words: str, stdin: bytes = KEY) -> tuple[CommandResult, bytes]:
        reader, writer = os.pipe()
        with os.fdopen(reader, "rb") as received, ThreadPoolExecutor(1) as pool:
            content = pool.submit(received.read)
            done = _run_into(run, writer, *words, stdin=stdin)
            return done, content.result()

    return run_into_pipe


def _run_into(run: Run, descriptor: int, *words: str, stdin: bytes = KEY) -> CommandResult:
    with os.fdopen(descriptor, "w") as output, pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        return run(*words, stdin=stdin)


def _accept_secrets(manager: Canned) -> None:
    manager.on("GET /v1/status", (200, {"format": NEWEST_FORMAT}))
    manager.on("GET /v1/secrets", lambda _: (200, {"secrets": []}))
    manager.on(
        "POST /v1/imports/secrets",
        lambda request: (201, {"secrets": [{"version": 1} for _ in request.json["secrets"]]}),
    )


def _list_created_secrets(manager: Canned) -> dict[str, tuple[bytes, list[str]]]:
    """Return the value and labels of each secret that the fake manager was asked to create, by
    name.
    """
    return {
        secret["name"]: (b64decode(secret["value"]), secret["labels"])
        for request in manager.requests
        if request.path == "/v1/imports/secrets"
        for secret in request.json["secrets"]
    }


async def test_export_and_import_preserve_every_name_value_and_label(
    run: Run, piped: Piped, manager: Canned, context: Context, memory: Path, clock: ManualClock
) -> None:
    async with initialise_cluster(memory, clock, 1) as founded:
        lab = BackupLab(founded, memory)
        for name, value in AWKWARD.items():
            labels = {"team": "red", "from": "old"}
            await founded.cases.secrets.create(lab.context(), name, labels, SecretBytes(value))
        key = (await lab.add_recovery_key()).text().reveal()
        export = ("backup", "export", str(await lab.create()), "--recovery-key-file", "-")
    done, stream = piped(*export, stdin=key)
    assert done.code == 0
    assert len(stream.splitlines()) == 2
    _accept_secrets(manager)
    imported = run("secret", "import", "-", "--label", "from=export", stdin=stream)
    assert imported.code == 0
    assert imported.err == ""
    labelled = ["team=red", "from=export"]
    assert _list_created_secrets(manager) == {
        name: (value, labelled) for name, value in AWKWARD.items()
    }

    directory = memory / "exported"
    assert run(*export, "--output", str(directory), stdin=key).code == 0
    assert directory.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in directory.iterdir()} == {0o600}
    assert {name: (directory / name).read_bytes() for name in AWKWARD} == AWKWARD
    entries = read_entries(str(directory), None)
    assert {entry.key: entry.value.reveal() for entry in entries} == AWKWARD
    assert all(entry.labels == labels for entry in entries)


def test_import_refuses_a_backup_export_with_a_missing_truncated_or_repeated_batch(
    run: Run, manager: Canned, context: Context
) -> None:
    secrets = [ExportedSecret(f"S_{number}", {}, b"x") for number in range(2 * BATCH_SECRETS + 1)]
    lines = list(encode_batches(secrets))
    assert len(lines) == 3
    assert max(map(len, lines)) <= BATCH_BYTES
    _accept_secrets(manager)
    imported = run("secret", "import", "-", "-q", stdin=b"".join(lines))
    assert imported.out.split() == [secret.name for secret in secrets]
    manager.requests.clear()
    assert run("secret", "import", "-", "S_0", "S_2000", stdin=b"".join(lines)).code == 0
    assert set(_list_created_secrets(manager)) == {"S_0", "S_2000"}

    manager.requests.clear()
    for damaged in (lines[:2], [lines[0], lines[2]], [*lines[:2], lines[2][:-9]], lines * 2):
        refused = run("secret", "import", "-", stdin=b"".join(damaged))
        assert refused.code == 1
        assert "nothing was imported" in refused.err
    assert manager.requests == []


def test_exporting_one_secret_returns_its_value_from_the_newest_incremental_backup(piped: Piped):
    done, value = piped(*EXPORT, "--secret", "DB", "--raw")
    assert done.code == 0
    assert value == b"second"
    _, stream = piped(*EXPORT, "--secret", "new")
    assert [secret["name"] for secret in json.loads(stream)["secrets"]] == ["new"]
    assert piped(*EXPORT, "--raw")[0].code == 2


def test_failed_export_writes_no_output(run: Run, piped: Piped, memory: Path) -> None:
    done, stream = piped(*EXPORT, "--secret", "db", "--secret", "absent")
    assert done.code == 1
    assert stream == b""
    assert "has no secret absent" in done.err
    cut = memory / "cut"
    cut.write_bytes(Path(FILES[0]).read_bytes()[:-40])
    output = ("--output", str(memory / "out"))
    assert run("backup", "export", str(cut), *EXPORT[-2:], *output, stdin=KEY).code != 0
    other_key = RecoveryKey.generate(Entropy()).text().reveal()
    assert "does not open the backup" in run(*EXPORT, *output, stdin=other_key).err
    assert list(memory.iterdir()) == [cut]
    assert "not an empty directory" in run(*EXPORT, "--output", str(memory), stdin=KEY).err


def test_import_refuses_export_directory_with_a_symlink_or_empty_index(
    run: Run, memory: Path, disk: Path
) -> None:
    assert run(*EXPORT, "--output", str(memory), stdin=KEY).code == 0
    (disk / "key").write_text("the operator's own")
    (memory / "db").unlink()
    (memory / "db").symlink_to(disk / "key")
    assert "not a regular file" in run("secret", "import", str(memory)).err
    (memory / INDEX).write_bytes(b"")
    assert "incomplete" in run("secret", "import", str(memory)).err


@pytest.mark.threat("T-130")
def test_export_refuses_to_write_values_to_a_terminal_or_disk(
    run: Run, memory: Path, disk: Path
) -> None:
    screen, terminal = pty.openpty()
    assert "never written to a terminal" in _run_into(run, terminal, *EXPORT).err
    os.close(screen)
    file = os.open(disk / "redirected", os.O_WRONLY | os.O_CREAT)
    assert _run_into(run, file, *EXPORT, "--secret", "db", "--raw").code == 1
    assert (disk / "redirected").read_bytes() == b""
    (disk / "redirected").unlink()
    (memory / "link").symlink_to(disk)
    for directory in (disk, disk / "new", memory / "link", memory / "link" / "new"):
        assert "is not on a tmpfs" in run(*EXPORT, "--output", str(directory), stdin=KEY).err
    assert list(disk.iterdir()) == []


@pytest.mark.control("T-130", without="cluster/features/backup_export/writing.py::_require_pipe")
def test_export_writes_a_secret_to_disk_when_the_check_for_piped_output_is_disabled(
    run: Run, disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writing, "_require_pipe", lambda: None)
    file = os.open(disk / "redirected", os.O_WRONLY | os.O_CREAT)
    assert _run_into(run, file, *EXPORT, "--secret", "db", "--raw").code == 0
    assert (disk / "redirected").read_bytes() == b"second"


def test_secret_export_command_suggests_backup_export_instead(run: Run) -> None:
    assert "`strongroom backup export FILE" in run("secret", "export").err
