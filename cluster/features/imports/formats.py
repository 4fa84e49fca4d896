"""Reads the values to import from a `.env` file, Kubernetes, Vault, YAML, JSON or a folder.

This module detects the format, and refuses encrypted input and unsupported formats. Only the
entries that the user has selected are validated.

Error messages never quote the input, not even variable names. What looks like a name could be a
line of an unquoted private key.
"""

import re
import stat
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from strongroom.cluster.client.credentials import VALUE_LIMIT
from strongroom.cluster.client.output import warn
from strongroom.cluster.features.backup_export.export_format import INDEX, MAGIC
from strongroom.cluster.features.imports.dotenv import read_dotenv
from strongroom.cluster.features.imports.encrypted import find_encryption, find_whole_encryption
from strongroom.cluster.features.imports.entries import (
    STORE_WHOLE_FILE,
    Entry,
    JsonObject,
    is_chosen,
    read_json_documents,
)
from strongroom.cluster.features.imports.export import read_export_folder, read_export_stream
from strongroom.cluster.features.imports.kubernetes import read_flat_yaml, read_kubernetes
from strongroom.cluster.features.imports.placeholders import begins_with_placeholder, is_placeholder
from strongroom.cluster.features.imports.vault import read_vault
from strongroom.cluster.host.written_files import open_secret_file, read_secret_file
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.text import decode_text

FILE_LIMIT: Final = 4 * 1024 * 1024
"""The maximum size of an imported file in bytes. Each value may have 511,999 bytes."""
ENTRIES_LIMIT: Final = 1000

READERS: Final[Mapping[str, Callable[[str, Collection[str]], Iterator[Entry]]]] = {
    "env": read_dotenv,
    "kubernetes": read_kubernetes,
    "vault": read_vault,
    "yaml": read_flat_yaml,
}
"""The reader function for each format that `--from` accepts."""

_JSON: Final = re.compile(r"\s*+(?:\[\s*+)?\{")
_YAML_START: Final = re.compile(r"""(?:\s|#[^\n]*|---[^\n]*)*+(?:- +)?["']?(\w+)["']?\s*:""")
_MANIFEST_FIELD: Final = re.compile(r"^kind[ \t]*:", re.MULTILINE)
_FIRST_MANIFEST_FIELDS: Final = frozenset({"metadata", "data", "stringData", "type", "items"})
_OTHER_FORMATS: Final = {
    ".properties": "Java properties",
    ".ini": "an ini file",
    ".cnf": "an ini file",
    ".toml": "TOML",
    ".tfvars": "Terraform variables",
    ".yaml": "YAML",
    ".yml": "YAML",
}
"""The names of unsupported file formats, by file extension.

These files can look like `.env` files, but have different rules for quotes and escapes. Reading
them as `.env` files could import wrong passwords.
"""
_STILL_ENCODED: Final = re.compile(
    rb"""(?: "[^"\n]*+" | '[^'\n]*+' ) \s*+\Z | -----BEGIN[A-Z ]++-----\\n""", re.VERBOSE
)
"""Matches a value with quotes around it, and a key with escaped line breaks."""


def read_entries(source: str, form: str | None, keys: Collection[str] = ()) -> list[Entry]:
    """Read the entries to import from `source`: a file, a folder, or `-` for standard input.

    `keys` selects entries by name; if it is empty, all are read. `form` is a format in `READERS`,
    or None to detect the format.

    Raises InvalidRequest if the input is malformed or too large. The output of `backup export` has
    no total size limit, only a limit for each line.

    Error messages never quote `source`, because the user may have typed a secret value instead of a
    file name.
    """
    if source != "-" and _is_folder(source):
        if form is not None:
            raise InvalidRequest("--from is for files; each file of a folder is one value")
        if (Path(source) / INDEX).is_file():
            return read_export_folder(Path(source), keys)
        found = _read_folder(Path(source), keys)
    else:
        with _open_source(source) as file:
            start = file.read(len(MAGIC))
            if start == MAGIC and form is None:
                return read_export_stream(start, file, keys)
            content = _read_rest(start, file)
        found = read_content(content, form, keys, Path(source).name)
    entries = list(islice(found, ENTRIES_LIMIT + 1))
    if len(entries) > ENTRIES_LIMIT:
        raise InvalidRequest(f"there are more than {ENTRIES_LIMIT:,} values; import them in parts")
    return entries


def _is_folder(source: str) -> bool:
    try:
        return Path(source).is_dir()
    except OSError, ValueError:  # too long for a path, or with a NUL
        return False


def _open_source(source: str) -> AbstractContextManager[BinaryIO]:
    if source != "-":
        return open_secret_file(source, "secrets")
    if sys.stdin.isatty():
        raise InvalidRequest("standard input is a terminal; name a file or use a pipe")
    return nullcontext(sys.stdin.buffer)


def _read_rest(start: bytes, file: BinaryIO) -> SecretBytes:
    content = SecretBytes(start + file.read(FILE_LIMIT + 1 - len(start)))
    if len(content) > FILE_LIMIT:
        raise InvalidRequest(
            f"the file has more than {FILE_LIMIT // 1024**2} MiB; is it the right one?"
        )
    return content


def read_content(
    content: SecretBytes, form: str | None, keys: Collection[str] = (), name: str = "-"
) -> Iterator[Entry]:
    """Parse a file's `content`, and yield its entries. `content` is wiped.

    `form` and `keys` are the same as for `read_entries`. `name` is the file's name, which helps to
    recognise its format.
    """
    raw = content.reveal()
    content.wipe()
    if encryption := find_whole_encryption(raw):
        raise encryption.refusal("the file", encryption.advise(raw, name))
    try:
        text = decode_text(raw, "standard input" if name == "-" else name)
    except InvalidRequest as error:
        raise InvalidRequest(f"{error.message}, or {STORE_WHOLE_FILE}") from None
    # A file with encrypted values can also have plain ones, and these can be chosen.
    utf_8 = text.encode()  # without a byte-order mark
    encryption = find_encryption(utf_8)
    is_empty = True
    try:
        for entry in _read_text(text, form, keys, Path(name).suffix.lower()):
            if inner := find_encryption(entry.value.reveal()):
                raise inner.refusal(f"the value in {entry.where}")
            is_empty = False
            yield entry
    except InvalidRequest:
        if encryption is None:
            raise
        raise encryption.refusal("the file", encryption.advise(utf_8, name)) from None
    if is_empty and encryption is not None:
        raise encryption.refusal("the file", encryption.advise(utf_8, name))


def _read_text(text: str, form: str | None, keys: Collection[str], suffix: str) -> Iterator[Entry]:
    detected = form or _detect_form(text)
    if form is None and detected == "env" and suffix in _OTHER_FORMATS:
        raise InvalidRequest(
            f"by its name the file is {_OTHER_FORMATS[suffix]}, but this command reads .env files, "
            f"folders, Kubernetes Secrets and JSON; {STORE_WHOLE_FILE}, or add --from yaml for "
            "flat YAML, or --from env if its quotes, backslashes and $ mean what they do in a .env "
            "file"
        )
    return READERS[detected](text, frozenset(keys))


def _detect_form(text: str) -> str:
    if _JSON.match(text):
        return _detect_json_form(text)
    start = _YAML_START.match(text)
    first = start[1] if start else ""
    is_manifest = first in {"apiVersion", "kind"} or (
        first in _FIRST_MANIFEST_FIELDS and _MANIFEST_FIELD.search(text)
    )
    return "kubernetes" if is_manifest else "env"


def _detect_json_form(text: str) -> str:
    try:
        document, _ = next(read_json_documents(text))
    except InvalidRequest:
        return "kubernetes" if '"apiVersion"' in text else "vault"  # YAML takes more than JSON
    first = document[0] if isinstance(document, list) else document
    fields = dict(first) if isinstance(first, JsonObject) else {}
    # A flat object may have an entry named `kind`, `apiVersion` or `data` too.
    is_nested = any(isinstance(field, JsonObject | list) for field in fields.values())
    markers = fields.keys() & {"apiVersion", "kind"}
    if len(markers) > 1 or (markers and is_nested):
        return "kubernetes"
    is_response = "data" in fields and (is_nested or "lease_id" in fields)
    return "vault" if is_response or isinstance(document, list) else "yaml"


def is_doubtful(entry: Entry) -> bool:
    """Return whether a value that is imported as it is may not be what its author meant.

    That excludes an export's values, which were secrets already, and one-line placeholders, which
    are imported only on request.
    """
    if entry.is_exported or entry.is_literal or entry.is_placeholder:
        return False
    value = entry.value.reveal()
    is_encoded = bool(_STILL_ENCODED.match(value))
    return entry.has_doubtful_comment or is_encoded or begins_with_placeholder(value)


def _read_folder(folder: Path, keys: Collection[str]) -> Iterator[Entry]:
    """Yield an entry for each file in `folder` that `keys` names.

    If `keys` is empty, all files except hidden files are read.
    """
    inside = folder.resolve()
    for path in sorted(folder.iterdir()):
        if not is_chosen(path.name, keys):
            continue
        if path.name.startswith(".") and not keys:
            # Kubernetes mounts a Secret with a folder `..data`, which is no file of the user's.
            if path.is_file():
                warn(
                    f"{path.name} is hidden and left out; {STORE_WHOLE_FILE}, or import it by "
                    "itself if it is a .env file"
                )
            continue
        found = path.resolve()
        if not found.is_relative_to(inside):
            # A folder from elsewhere could name this operator's own keys.
            raise InvalidRequest(f"{path.name} is a link out of the folder; put the file there")
        if found.is_dir():
            warn(f"{path.name} is a folder and left out; import it by itself")
            continue
        if not stat.S_ISREG(found.stat().st_mode):
            raise InvalidRequest(f"{path.name} is not a file")
        value = read_secret_file(str(found), VALUE_LIMIT, "secret")
        raw = value.reveal()
        if encryption := find_encryption(raw):
            raise encryption.refusal(path.name, encryption.advise(raw, name=""))
        yield Entry(path.name, path.name, value, is_placeholder=is_placeholder(raw), is_file=True)
