"""Fuzz targets for the file formats that `secret import` reads."""

from collections.abc import Callable
from functools import partial
from io import BytesIO
from typing import Final

from strongroom.cluster.features.imports.export import read_export_stream
from strongroom.cluster.features.imports.formats import is_doubtful, read_content
from strongroom.cluster.features.imports.names import secret_name
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.search.fuzz.target import CANARY, Target


def _read(form: str | None, keys: tuple[str, ...], data: bytes) -> None:
    for entry in read_content(SecretBytes(data), form, keys):
        is_doubtful(entry)
        try:
            secret_name(entry.key, "app-")
        except InvalidName:
            continue


def _build_reader(form: str | None, *keys: str) -> Callable[[bytes], None]:
    return partial(_read, form, keys)


_ENV: Final = (
    b"# of the shop\nexport DB_PASSWORD='%b'\r\nKEY=\"-----BEGIN\\nx\n-----END\" # two lines\n"
    b"PRICE=5$$ # not 5\nEMPTY=\nURL=${EMPTY:-x}$KEY\nyaml: %b\n" % (CANARY, CANARY)
)
_SECRET: Final = (
    b"apiVersion: v1\nkind: Secret\nmetadata: {name: web}\n"
    b"data:\n  a: YzRuNHJ5Nzc=\nstringData:\n  b: '%b'\n---\nkind: Service\n" % CANARY
)
_LIST: Final = (
    b'{"apiVersion":"v1","kind":"List","items":[{"kind":"Secret","metadata":{"name":"web"},'
    b'"data":{"a":"YzRuNHJ5Nzc="}}]}'
)
_KV_1: Final = b'{"data":{"password":"%b","port":5432,"tls":true,"none":null}}' % CANARY
_KV_2: Final = b'{"data":{"data":{"password":"%b"},"metadata":{"version":2}}}' % CANARY
_FLAT: Final = b'{"Db:Password":"%b","port":5432,"none":null}' % CANARY

_EXPORT: Final = (
    b'{"strongroom_export":1,"batch":1,"last":false,"secrets":[{"name":"a","value":"%b"}]}\n'
    b'{"strongroom_export":1,"batch":2,"last":true,"secrets":[{"name":"b","labels":{"x":"y"}}]}\n'
    % CANARY
)

TARGETS: Final = (
    Target("exported-secrets", lambda data: read_export_stream(b"", BytesIO(data)), (_EXPORT,)),
    Target(
        "dotenv", _build_reader("env"), (_ENV,),
        words=(b"$", b"${", b"\\0", b" #", b"export ", b"\r", b"{{ ", b"$("),
    ),
    Target(
        "kubernetes-secret", _build_reader("kubernetes"), (_SECRET, _LIST),
        words=(b"&a ", b"*a", b"<<: ", b"- ", b"? ", b"!!binary ", b"---\n", b"| \n", b"\t"),
    ),
    Target(
        "flat-yaml", _build_reader("yaml"), (b"---\na: &a '%b'\nb: *a\nc: 12\nd:\n" % CANARY,),
        words=(b"!unsafe ", b"<<: ", b"- ", b"!!int ", b"| \n", b"ENC[AES256_GCM,", b"\nsops:"),
    ),
    Target(
        "vault-secret", _build_reader("vault"), (_KV_1, _KV_2),
        words=(b'"data":{', b"[", b"\\ud800")
    ),
    Target(
        "import", _build_reader(None), (_ENV, _SECRET, _LIST, _KV_1, _FLAT, b"\xef\xbb\xbf" + _ENV)
    ),
    Target(
        "import-chosen",
        _build_reader(None, "URL", "web-a", "password"), (_ENV, _SECRET, _LIST, _KV_2),
        words=(b"ENC[AES256_GCM,", b"Sealed", b"\x8c\x0d\x04", b"${KEY:+", b"\n[a]\n"),
    ),
)  # fmt: skip
