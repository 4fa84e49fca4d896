"""Fuzz targets for files on disk, records in the store, and command-line arguments."""

import argparse
import contextlib
import json
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, cast

import msgspec

import strongroom.agent.config
import strongroom.cluster.config
from strongroom.agent.cli import verbs as agent_command
from strongroom.agent.features.volume_plugin import volumes
from strongroom.agent.features.volume_plugin.image_rules import Clearance
from strongroom.agent.host.state_files import load_state
from strongroom.agent.membership.identity import AgentIdentity, DataDirectory
from strongroom.agent.mounts.file_sets import read_manifest
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.cluster.backup.file import ExportPiece, Part, PartType, decode_export_piece
from strongroom.cluster.backup.reading import OpenBackup, Verification
from strongroom.cluster.cli import main as operator_command
from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.client import context_files
from strongroom.cluster.client.context_files import Settings
from strongroom.cluster.client.output import ExitCode
from strongroom.cluster.control.rules.conversions.parked_rights import ParkedKeys, decode_parked
from strongroom.cluster.features.hook_programs.manager import read_database_hook
from strongroom.cluster.features.hook_programs.server import PORTS
from strongroom.cluster.hook.directory import load_description
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import OpenFailed
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import open_record, seal_record
from strongroom.cluster.seal.keyring import STREAM_KEY_SIZE, Keyring, new_keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.audit_export import ExportReader
from strongroom.cluster.store.records import codec
from strongroom.cluster.store.records.audit import AuditRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NameRecord
from tests.harness.components.old_records import encode_parked
from tests.harness.fakes.entropy import SeededEntropy
from tests.search.fuzz.messages import build_example, encode_example
from tests.search.fuzz.networked import AUTHORITY, KEY, NODE
from tests.search.fuzz.target import CANARY, Target

ENTROPY: Final = SeededEntropy(6)
SETTINGS_BYTES: Final = 64 * 1024
VECTORS: Final = Path(__file__).parents[2] / "vectors"


@contextlib.contextmanager
def write_temporary_file(data: bytes, name: str) -> Iterator[Path]:
    """Write `data` to a file called `name` in a new temporary directory, and yield its path."""
    with tempfile.TemporaryDirectory(prefix="sr-fuzz-") as directory:
        path = Path(directory) / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
        path.chmod(0o600)
        yield path


def feed_file(read: Callable[[Path], object], name: str = "file") -> Callable[[bytes], object]:
    """Return a function that writes bytes to a temporary file, and calls `read` on its path."""

    def run(data: bytes) -> None:
        with write_temporary_file(data, name) as path:
            read(path)

    return run


# --- under a key ---------------------------------------------------------------------------------


def load_vector(name: str) -> dict[str, str]:
    """Load the JSON test vector `name` from `tests/vectors`."""
    content: dict[str, str] = json.loads((VECTORS / name).read_text())
    return content


KEYRING: Final = new_keyring(ENTROPY)
ROOT_KEY: Final = SecretBytes(ENTROPY.token(32))
PLACE: Final = KEYRING.engine_key("secret", "c4n4ry77")
RECORD: Final = seal_record(
    KEYRING, kind="secret", engine_key=PLACE, generation=1, plaintext=CANARY, entropy=ENTROPY
)
SEAL_FILE: Final = load_vector("seal_file_v1.json")
UNLOCK_KEY: Final = UnlockKey.parse(SecretBytes(SEAL_FILE["unlock_key"].encode()))
BACKUP_KEY: Final = UnlockKey.parse(
    SecretBytes(load_vector("backup_v1.json")["unlock_key"].encode())
)
INCREMENT_KEY: Final = UnlockKey.parse(
    SecretBytes(load_vector("backup_v2.json")["unlock_key"].encode())
)
EXPORT: Final = load_vector("audit_export_v1.json")
EXPORT_KEY: Final = SecretBytes(bytes.fromhex(EXPORT["root_key"]))


def _fuzz_sealed_record(data: bytes) -> None:
    open_record(KEYRING, kind="secret", engine_key=PLACE, sealed=data)


def _fuzz_keyring(data: bytes) -> None:
    Keyring.unwrap(ROOT_KEY, data)


def _fuzz_records(data: bytes) -> None:
    """Give `data` to the decoder of each kind of store record, including audit records."""
    for kind in Kind:
        with contextlib.suppress(OpenFailed):
            codec.decode(kind, data)
    codec.decode_audit(data)


def _fuzz_parked_keys(data: bytes) -> None:
    decode_parked(NameRecord(id="parked", owner=data.decode(errors="replace")), ParkedKeys)


def _fuzz_unlock_key(data: bytes) -> None:
    UnlockKey.parse(SecretBytes(data))


def _fuzz_seal_file(path: Path) -> None:
    open_seal_file(path, UNLOCK_KEY)


def _fuzz_backup(path: Path) -> None:
    for _done in Verification(OpenBackup.open(path, BACKUP_KEY)).run():
        pass


def _fuzz_increment(path: Path) -> None:
    backup = OpenBackup.open(VECTORS / "backup_v2_whole.bin", INCREMENT_KEY, path)
    for _done in Verification(backup).run():
        pass


def _fuzz_export_piece(data: bytes) -> None:
    decode_export_piece(Part(PartType.EXPORT, bytes(STREAM_KEY_SIZE) + data, b""))


def _fuzz_audit_export(path: Path) -> None:
    for _record in ExportReader(path, EXPORT_KEY).read_records():
        pass


# --- beside a key --------------------------------------------------------------------------------


class HostileVolume:
    """A fake secrets volume, in which a hostile container has planted the manifest file."""

    def __init__(self, content: bytes) -> None:
        self._content = content

    def manifest(self) -> bytes:
        """Return the untrusted bytes of this fake volume's manifest file."""
        return self._content


def _fuzz_manifest(data: bytes) -> None:
    read_manifest(cast("ServiceMount", HostileVolume(data)))


def _fuzz_hook_description(path: Path) -> None:
    Hooks(read_database_hook=read_database_hook).interpret(load_description(path))


def _fuzz_agent_settings(path: Path) -> None:
    strongroom.agent.config.load(strongroom.agent.config.Overrides(), path)


def _fuzz_manager_settings(path: Path) -> None:
    strongroom.cluster.config.load(path, {})


def _fuzz_context(path: Path) -> None:
    context_files.ContextFiles(Settings(path.parent.parent, None)).load("admin")


def _fuzz_identity(path: Path) -> None:
    DataDirectory(path.parent).load_identity()


def _build_identity_file() -> bytes:
    own = AgentIdentity(
        "n", SpiffeId("lab.test", IdentityKind.NODE, "n"), KEY, (NODE.der,), AUTHORITY.bundle(),
        ("c4n4ry77:7443",), ("c4n4ry77:7444",),
    )  # fmt: skip
    with tempfile.TemporaryDirectory(prefix="sr-fuzz-") as directory:
        data = DataDirectory(Path(directory))
        data.save_identity(own)
        return (data.path / "identity.json").read_bytes()


# --- typed ---------------------------------------------------------------------------------------


class WrongExitError(AssertionError):
    """The argument parser exited with a code other than success or a usage error."""


def _split_words(data: bytes) -> list[str]:
    return data.decode("utf-8", "surrogateescape").split("\n")


def _fuzz_operator_arguments(data: bytes) -> None:
    """Parse the data as a `strongroom` command line, without running the command."""
    words, given = _split_words(data), argparse.Namespace(context=None)
    try:
        if words[0] not in operator_command.COMMANDS:
            words = operator_command._parse_front(words, given)
        parser = Parser(prog="strongroom")
        operator_command.command_module(words[0]).add_commands(parser)
        parser.parse_strictly(words[1:], given)
    except SystemExit as ended:
        _check_exit(ended)


def _fuzz_agent_arguments(data: bytes) -> None:
    words = _split_words(data)
    verb = words[0] if words[0] in agent_command.VERBS else "get"
    parser = argparse.ArgumentParser(prog="strongroom-agent", allow_abbrev=False)
    agent_command.load_verb(verb).add_arguments(parser)
    try:
        parser.parse_args(words[1:])
    except SystemExit as ended:
        _check_exit(ended)


def _check_exit(ended: SystemExit) -> None:
    if ended.code not in {ExitCode.DONE, ExitCode.USAGE}:
        raise WrongExitError from ended


_MANAGER_TOML: Final = (
    b'name = "m1"\nadvertise = "10.0.0.1"\napi_listen = "0.0.0.0:7443"\nunlock_command = "/k m1"\n'
)
_AGENT_TOML: Final = b'mounts = "kernel"\nsize_bytes = 4096\nmanagers = ["m1:7443"]\n'
_HOOK_TOML: Final = (
    b'url = "https://h:1/c4n4ry77"\nca_file = "ca.crt"\ncertificate_file = "x"\nkey_file = "k"\n'
)
_SERVER_TOML: Final = (
    b'type = "redis"\naddress = "/c4n4ry77"\nuser = "u"\naccount = "a"\nsecret = "c4n4ry77"\n'
)
_TOML_WORDS: Final = (b"[" * 3000, b"9" * 5000, b"1979-13-99", b"'''", b"a.b.c=1\n", b"\\u0000")
_CONTEXT: Final = json.dumps(
    {
        "format": 1, "name": "admin", "operator": "o", "role": "admin", "trust_domain": "t",
        "endpoints": ["c4n4ry77:1"], "chain": "c4n4ry77", "control": [], "renew_at": 1.0,
        "not_after": 1e9, "key": "c4n4ry77",
    }
).encode()  # fmt: skip
_TYPED: Final = (
    b"secret\ncreate\ndb\nc4n4ry77",
    b"secret\nrotate\ndb\nfile\n--timeout\n3s",
    b"service\ncreate\nweb\n--secret\ndb,target=x,mode=0400\n--label\na=c4n4ry77",
    b'service\nupdate\nweb\n--add-secret\nsource=db,on-lease-loss=wipe\n--health-cmd\n["a"]',
    b"--context\nc4n4ry77\nnode\nls",
    b"operator\nadd\nme\n--role\nadmin",
    b"token\ncreate\n--ttl\n1h\n--cidr\n10.0.0.0/8",
    b"manager\nrun\n--name\nm1",
    b"audit\nquery\n--since\n2026-01-31T12:00+23:59",
)
_KINDS: Final[tuple[type[msgspec.Struct], ...]] = (*codec.RECORD_TYPES.values(), AuditRecord)
_RECORDS: Final = tuple(encode_example(kind) for kind in _KINDS)


def _fuzz_volumes(data: bytes) -> None:
    volumes._decode_volumes(data, Path("volumes.json"))


def _fuzz_signing_state(path: Path) -> None:
    load_state(path, dict[str, wire.SigningPolicy])
    load_state(path, dict[str, Clearance])


TARGETS: Final = (
    Target("sealed-record", _fuzz_sealed_record, (RECORD,)),
    Target("records", _fuzz_records, _RECORDS),
    Target("padding", aead.unpad, (aead.pad(CANARY), aead.pad(bytes(300)))),
    Target("keyring", _fuzz_keyring, (KEYRING.wrap(ROOT_KEY, ENTROPY),)),
    Target("unlock-key", _fuzz_unlock_key, (SEAL_FILE["unlock_key"].encode(),), words=(b"-",)),
    Target(
        "seal-file",
        feed_file(_fuzz_seal_file),
        (bytes.fromhex(SEAL_FILE["file"]), bytes.fromhex(load_vector("seal_file_v2.json")["file"])),
    ),
    Target("backup", feed_file(_fuzz_backup), ((VECTORS / "backup_v1.bin").read_bytes(),)),
    Target("increment", feed_file(_fuzz_increment), ((VECTORS / "backup_v2.bin").read_bytes(),)),
    Target(
        "export-piece",
        _fuzz_export_piece,
        (msgspec.msgpack.encode(ExportPiece(f"{1:020}-{'a' * 26}.links", 1.0, CANARY)),),
    ),
    Target(
        "parked-keys", _fuzz_parked_keys,
        (encode_parked(build_example(ParkedKeys)).encode(),),
    ),
    Target("audit-export", feed_file(_fuzz_audit_export), (bytes.fromhex(EXPORT["file"]),)),
    Target("manifest", _fuzz_manifest, (encode_example(wire.ServiceAssignment),)),
    # The following inputs come from root or the operator, so errors may quote them.
    Target(
        "manager-settings", feed_file(_fuzz_manager_settings), (_MANAGER_TOML,), may_echo=True,
        words=_TOML_WORDS,
    ),
    Target(
        "agent-settings", feed_file(_fuzz_agent_settings), (_AGENT_TOML,), may_echo=True,
        words=_TOML_WORDS,
    ),
    Target(
        "hook-description",
        feed_file(_fuzz_hook_description),
        (_HOOK_TOML, _SERVER_TOML),
        # The reader imports `server` at first use, which would be too late to instrument it.
        words=(*_TOML_WORDS, *(name.encode() for name in PORTS)),
    ),
    Target(
        "volumes",
        _fuzz_volumes, (b'[{"name":"shop_c4n4ry77","service":"db","uid":999,"mode":288}]',)
    ),
    Target(
        "signing-state", feed_file(_fuzz_signing_state),
        (b'{"db":[[["c4n4ry77",["sha256:00"],[],true]],""]}',
         b'{"db":{"teams":["c4n4ry77"],"images":[{"id":"sha256:00"}]}}'),
    ),
    Target("context", feed_file(_fuzz_context, "contexts/admin.json"), (_CONTEXT,)),
    Target("node-identity", feed_file(_fuzz_identity, "identity.json"), (_build_identity_file(),)),
    Target("operator-arguments", _fuzz_operator_arguments, _TYPED, may_echo=True, words=(b"\n--",)),
    Target(
        "agent-arguments", _fuzz_agent_arguments, (b"get\nc4n4ry77", b"run\n--data-dir\nx"),
        may_echo=True, words=(b"\n--",),
    ),
)  # fmt: skip
