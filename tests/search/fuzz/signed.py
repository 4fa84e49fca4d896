"""Fuzz targets for signing keys and image signatures.

These formats contain base64-encoded parts, which a fuzzer cannot usefully mutate. Each such part
therefore has its own target. That target encodes the fuzzer's input as base64, and then calls the
parser.
"""

import base64
import json
from typing import Final

from strongroom.cluster.pki.image_signatures import verify_signature
from strongroom.cluster.pki.signing_keys import parse_signing_key
from strongroom.cluster.pki.ssh_signature import BEGIN
from tests.harness.clients.signing import VECTORS
from tests.search.fuzz.target import CANARY, Target

_PEM: Final = VECTORS["cosign"]["public_key"].encode()
_LINES: Final = tuple(vector["public_key"].encode() for vector in VECTORS["ssh"].values())
_KEY_BLOBS: Final = tuple(base64.b64decode(line.split()[1]) for line in _LINES)
_KEYS: Final = tuple(parse_signing_key(text) for text in (_PEM, *_LINES))
_BUNDLE: Final = VECTORS["cosign"]["bundle"].encode()
_PAYLOAD: Final = json.loads(_BUNDLE)["dsseEnvelope"]["payload"].encode()
_DOCUMENTS: Final = tuple(vector["document"].encode() for vector in VECTORS["ssh"].values())
_STATEMENT: Final = _DOCUMENTS[0].partition(BEGIN)[0]
_WORDS: Final = (b"\xff", b"[" * 3000, b"9" * 5000, b"null", b"{}", b'"\\ud800"', b'"payload":"",')


def _strip_armour(text: bytes) -> bytes:
    return base64.b64decode(text.split(b"-----")[2])


def _fuzz_ssh_key_blob(data: bytes) -> None:
    kind = data[4 : 4 + int.from_bytes(data[:4])][:32]
    parse_signing_key(kind + b" " + base64.b64encode(data))


def _fuzz_key_der(data: bytes) -> None:
    parse_signing_key(
        b"-----BEGIN PUBLIC KEY-----\n%b-----END PUBLIC KEY-----" % base64.encodebytes(data)
    )


def _fuzz_ssh_signature_blob(data: bytes) -> None:
    armoured = b"%b\n%b-----END SSH SIGNATURE-----\n" % (BEGIN, base64.encodebytes(data))
    verify_signature(_STATEMENT + armoured, _KEYS)


def _fuzz_cosign_statement(data: bytes) -> None:
    verify_signature(_BUNDLE.replace(_PAYLOAD, base64.b64encode(data)), _KEYS)


TARGETS: Final = (
    Target("signing-key", parse_signing_key, (_PEM, *(line.strip() + CANARY for line in _LINES))),
    Target("signing-key-blob", _fuzz_ssh_key_blob, _KEY_BLOBS),
    Target("signing-key-der", _fuzz_key_der, (_strip_armour(_PEM),)),
    Target(
        "image-signature", lambda data: verify_signature(data, _KEYS), (_BUNDLE, *_DOCUMENTS),
        words=_WORDS,
    ),
    Target("ssh-signature-blob", _fuzz_ssh_signature_blob, tuple(map(_strip_armour, _DOCUMENTS))),
    Target("cosign-statement", _fuzz_cosign_statement, (base64.b64decode(_PAYLOAD),), words=_WORDS),
)  # fmt: skip
