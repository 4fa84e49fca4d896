"""Reads Kubernetes Secrets in YAML or JSON, from a manifest or `kubectl get secrets -o yaml`.

Other Kubernetes objects are ignored. `read_flat_yaml` reads what a Secret has as `stringData`, a
mapping of names to values, from a file of its own.

The input is parsed into YAML nodes instead of Python objects. Nodes provide line numbers, and avoid
a copy for each alias. A file with many aliases could still exhaust time and memory, so each visit
to a node counts towards a size limit.
"""

import json
import re
import string
from base64 import b64decode
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final

import yaml

from strongroom.cluster.features.imports.encrypted import SOPS
from strongroom.cluster.features.imports.entries import (
    EXPANDED_LIMIT,
    STORE_WHOLE_FILE,
    Entry,
    is_chosen,
    read_json_documents,
)
from strongroom.cluster.features.imports.placeholders import is_placeholder
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

NODES_LIMIT: Final = 400_000
"""The maximum number of YAML nodes in a file.

Two bytes of input can make a node, which takes about 400 bytes of memory.
"""

_LOADER: Final = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
"""The YAML loader. libyaml is preferred: it is ten times faster and limits nesting."""
_TEXT: Final = "tag:yaml.org,2002:str"
_NULL: Final = "tag:yaml.org,2002:null"
_MERGE: Final = "tag:yaml.org,2002:merge"
_UNSAFE: Final = "!unsafe"
"""Ansible's tag for text that is no template."""
_TYPED: Final = frozenset(f"tag:yaml.org,2002:{kind}" for kind in ("int", "float", "bool"))
_UNAMBIGUOUS: Final = re.compile(r"true|false|-?(?:0|[1-9]\d*+)(?:\.\d*[1-9])?")
"""Matches numbers and booleans that mean what is written, unlike `0123`, `1.10` or `no`."""
_NODE_COST: Final = 16
"""The bytes counted towards `EXPANDED_LIMIT` for each visited YAML node, besides its text.

Without this overhead, empty nodes would not count at all.
"""
_ITEM_KINDS: Final = {"SecretList": "Secret", "SealedSecretList": "SealedSecret"}
"""Maps the `kind` of a Kubernetes list to the `kind` of its items, which the API omits."""
_NAMESPACE: Final = re.compile(r"[a-z0-9-]{1,63}")
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*+"')
_NOT_PLAIN: Final = re.compile(r'[^ -~]|["\\]')
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


def read_kubernetes(text: str, keys: Collection[str] = ()) -> Iterator[Entry]:
    """Yield an entry named `<Secret name>-<key>` for each value of each Kubernetes Secret.

    If `keys` is not empty, only entries with these names are yielded. Raises InvalidRequest.
    """
    reader = _Reader(keys)
    for document in reader.parse(text):
        yield from reader.read_document(document)


def read_flat_yaml(text: str, keys: Collection[str] = ()) -> Iterator[Entry]:
    """Yield an entry for each `NAME: VALUE` of YAML or JSON, or only for those in `keys`."""
    reader = _Reader(keys)
    for document in reader.parse(text):
        yield from reader.read_mapping(document)


def _split_documents(text: str) -> Iterator[tuple[str, int]]:
    """Split `text` into pieces for the YAML parser, and yield (piece, first line).

    If `text` is a series of JSON documents, each document becomes one piece. Any other text is
    yielded whole.
    """
    try:
        places = [place for _, place in islice(read_json_documents(text), NODES_LIMIT)]
    except InvalidRequest:
        yield text, 1
        return
    if len(places) == NODES_LIMIT:
        raise _too_many_nodes()
    line, counted = 1, 0
    for place in places:
        line += text.count("\n", counted, place.start)
        counted = place.start
        yield _JSON_STRING.sub(_as_yaml_string, text[place]), line


def _as_yaml_string(found: re.Match[str]) -> str:
    """Convert a matched JSON string literal to a YAML literal with the same value.

    This is needed because YAML has no surrogate pairs, and folds unescaped Unicode line breaks.
    """
    text = json.loads(found[0])
    if _SURROGATE.search(text):
        return '!invalid ""'
    return '"' + _NOT_PLAIN.sub(lambda match: f"\\U{ord(match[0]):08x}", text) + '"'


def _compose(text: str, first_line: int) -> list[yaml.Node]:
    try:
        if len(text) > NODES_LIMIT and any(islice(yaml.parse(text, _LOADER), NODES_LIMIT, None)):
            raise _too_many_nodes()
        return list(yaml.compose_all(text, Loader=_LOADER))
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        where = f"line {mark.line + first_line}" if mark is not None else "the file"
        raise InvalidRequest(f"{where} is not valid YAML") from None
    except yaml.YAMLError, RecursionError:
        raise InvalidRequest("the file is not valid YAML") from None


def _too_many_nodes() -> InvalidRequest:
    return InvalidRequest(f"the file has more than {NODES_LIMIT:,} fields; import it in parts")


class _Reader:
    """Extracts the values to import from the documents of one file."""

    def __init__(self, keys: Collection[str]) -> None:
        self._first_line = 1
        """The line number in the file at which the text currently being parsed starts."""
        self._keys = keys
        self._bytes_left = EXPANDED_LIMIT

    def parse(self, text: str) -> Iterator[yaml.Node]:
        for document, first_line in _split_documents(text):
            self._first_line = first_line
            yield from _compose(document, first_line)

    def read_mapping(self, document: yaml.Node) -> Iterator[Entry]:
        for key, node in self._choose_values(document, "").items():
            where = self._where(node)
            if not isinstance(node, yaml.ScalarNode):
                raise InvalidRequest(
                    f"the value in {where} is a list or a mapping; name the other KEYs to import, "
                    f"use --from kubernetes for a Secret, or {STORE_WHOLE_FILE}"
                )
            is_exact = node.tag in _TYPED and _UNAMBIGUOUS.fullmatch(node.value)
            is_text = is_exact or node.tag == _UNSAFE
            # Not the key: in a malformed file, that may be a part of a value.
            what = f"the value in {where}, near column {node.start_mark.column + 1},"
            text = node.value if is_text else _read_text(node, what)
            self._count(len(text))
            value, is_literal = text.encode(), _is_literal(node)
            yield Entry(
                where,
                key,
                SecretBytes(value),
                is_literal=is_literal,
                is_placeholder=not is_literal and is_placeholder(value),
                is_setting=True,
            )

    def read_document(self, document: yaml.Node) -> Iterator[Entry]:
        pending = [(document, "")]
        seen_lists: set[yaml.Node] = set()  # a list can contain itself
        while pending:
            node, implied_kind = pending.pop()
            fields = self._read_fields(node)
            kind = _scalar(fields.get("kind")) or implied_kind
            items = fields.get("items", node)
            if not isinstance(items, yaml.SequenceNode):
                yield from self._read_object(node, kind, fields)
            elif items not in seen_lists:
                seen_lists.add(items)
                item_kind = _ITEM_KINDS.get(kind, "")
                pending += [(item, item_kind) for item in reversed(items.value)]

    def _read_object(
        self, node: yaml.Node, kind: str, fields: dict[str, yaml.Node]
    ) -> Iterator[Entry]:
        if "sops" in fields and not self._keys:
            raise SOPS.refusal(f"the object in {self._where(node)}")
        if kind not in {"Secret", "SealedSecret"}:
            has_values = "stringData" in fields or ("data" in fields and kind in {"", "secret"})
            if has_values and not self._keys:
                raise InvalidRequest(
                    f"the object in {self._where(node)} has values, but not `kind: Secret`; "
                    "correct its kind, or name the KEYs to import"
                )
            return
        metadata = self._read_fields(fields.get("metadata"))
        name = _scalar(metadata.get("name"))
        self._count(len(name))
        prefix = f"{name}-" if name else ""
        if kind == "SealedSecret":
            sealed = self._read_fields(fields.get("spec")).get("encryptedData")
            if self._choose_values(sealed, prefix) or not self._keys:
                raise InvalidRequest(
                    f"the object in {self._where(node)} is a SealedSecret, which is encrypted; "
                    "import the Secret that the cluster made of it: `kubectl get secret NAME -o "
                    "yaml | strongroom secret import -`; to import only the other Secrets of this "
                    "file, name their KEYs"
                )
            return
        namespace = _scalar(metadata.get("namespace"))
        namespace = namespace if _NAMESPACE.fullmatch(namespace) else ""
        encoded = self._choose_values(fields.get("data"), prefix)
        plain = self._choose_values(fields.get("stringData"), prefix)
        for key, item in {**encoded, **plain}.items():
            where = self._where(item)
            value = _read_text(item, f"the value in {where}").encode()
            self._count(len(value))
            value = value if key in plain else _decode_base64(value, where)
            is_literal = key in plain and _is_literal(item)
            yield Entry(
                where,
                key,
                SecretBytes(value),
                namespace,
                field=key.removeprefix(prefix),
                is_literal=is_literal,
                is_placeholder=not is_literal and is_placeholder(value),
            )

    def _choose_values(self, node: yaml.Node | None, prefix: str) -> dict[str, yaml.Node]:
        is_usable = node is None or node.tag == _NULL or isinstance(node, yaml.MappingNode)
        if node is not None and not is_usable and not self._keys:
            raise InvalidRequest(f"the data in {self._where(node)} is not a mapping of KEY: VALUE")
        return self._read_fields(node, prefix, self._keys)

    def _read_fields(
        self, node: yaml.Node | None, prefix: str = "", keys: Collection[str] = ()
    ) -> dict[str, yaml.Node]:
        """Return the fields of a YAML mapping by name, including fields merged in with `<<`.

        Each name in the result starts with `prefix`. If `keys` is not empty, the result has only
        the names in `keys`. The result is empty if `node` is not a mapping.
        """
        fields: dict[str, yaml.Node] = {}
        pending = [node]
        while pending:
            mapping = pending.pop()
            self._count(0)
            if not isinstance(mapping, yaml.MappingNode):
                continue
            own: set[str] = set()
            for key, value in mapping.value:
                self._count(len(prefix) + len(key.value))
                name = prefix + _scalar(key)
                if key.tag == _MERGE:
                    merged = value.value if isinstance(value, yaml.SequenceNode) else [value]
                    self._count(len(merged) * _NODE_COST)
                    pending += reversed(merged)
                elif is_chosen(name, keys):
                    if not isinstance(key, yaml.ScalarNode) or name in own:
                        raise InvalidRequest(
                            f"the key in {self._where(key)} is there twice, or is no text; keep one"
                        )
                    own.add(name)
                    fields.setdefault(name, value)
        return fields

    def _count(self, size: int) -> None:
        self._bytes_left -= _NODE_COST + size
        if self._bytes_left < 0:
            raise InvalidRequest(
                f"the file's aliases expand to more than {EXPANDED_LIMIT // 1024**2} MiB; is it "
                "the right one?"
            )

    def _where(self, node: yaml.Node) -> str:
        return f"line {node.start_mark.line + self._first_line}"


def _scalar(node: yaml.Node | None) -> str:
    return str(node.value) if isinstance(node, yaml.ScalarNode) else ""


def _is_literal(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and (node.style == "'" or node.tag == _UNSAFE)


def _read_text(node: yaml.Node, what: str) -> str:
    if node.tag == _NULL:
        return ""
    if not isinstance(node, yaml.ScalarNode) or node.tag != _TEXT:
        raise InvalidRequest(f"{what} is not text; put it in quotes")
    return str(node.value)


def _decode_base64(value: bytes, where: str) -> bytes:
    try:
        return b64decode(value.translate(None, string.whitespace.encode()), validate=True)
    except ValueError:
        raise InvalidRequest(
            f"the value in {where} is not base64; plain text belongs in `stringData`, not in `data`"
        ) from None
