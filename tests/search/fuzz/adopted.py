"""Fuzz targets for the parsers of `compose adopt`.

The inputs are compose files, `.env` files, and the configuration that Docker Compose prints.
"""

from typing import Final

from strongroom.cluster.features.adopt.credentials import Findings, Resolved
from strongroom.cluster.features.adopt.editing import edit_compose_file, edit_variables_file
from strongroom.cluster.features.adopt.following import align_copies
from strongroom.cluster.features.adopt.guard import add_guards
from strongroom.cluster.features.adopt.harmless import find_doubts
from strongroom.cluster.features.adopt.moves import Adoption, Insert, Move, Variable
from strongroom.cluster.features.adopt.override import parse_override, render_override
from strongroom.cluster.features.adopt.project import (
    parse_configuration,
    referenced_names,
    walk_texts,
)
from strongroom.cluster.features.imports.patterns import Needle, Needles, find_embedded
from tests.search.fuzz.target import CANARY, Target

_MOVE: Final = Move(
    "db", "shop-db", "/run/secrets", variables=(Variable("KEY", (Insert("key"),)),), command=()
)
_NEEDLES: Final = Needles([Needle(CANARY.decode(), is_word=False), Needle("db", is_word=True)])


def _decode(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _fuzz_configuration(data: bytes) -> None:
    configuration = parse_configuration(data, unescape=True)
    referenced_names(configuration)
    for _, text in walk_texts(configuration):
        list(find_embedded(text))


def _fuzz_text_beside(data: bytes) -> None:
    text = _decode(data)
    project = {"services": {"db": {"environment": {"KEY": text}}}}
    resolved = Resolved(project, project, {}, frozenset(), "", frozenset(), frozenset())
    move = _MOVE.with_copy("KEY", [(text[:40], Insert("key"), text[40:80])])
    align_copies(resolved, move, Findings())
    find_doubts(resolved, _MOVE.with_copy("KEY", [(text,)]), "KEY")


_COMPOSE: Final = (
    b"x-a: &a {KEY: '%b'}\nservices:\n  db:\n    environment: {<<: *a}\n    command: >\n"
    b"      run -p%b\n  web:\n    extends: db\n    environment: [KEY=db]\n" % (CANARY, CANARY)
)
_PRINTED: Final = b'{"services":{"db":{"environment":{"URL":"db://a:%b@db?token=$$A"}}}}' % CANARY

TARGETS: Final = (
    Target(
        "adopt-compose-file",
        lambda data: edit_compose_file(_decode(data), {"db": _MOVE}, _NEEDLES),
        (_COMPOSE,), words=(b"&a ", b"*a", b"<<: ", b"- ", b"? ", b"!reset ", b"---\n", b"| \n"),
    ),
    Target(
        "adopt-guard", lambda data: add_guards(_decode(data), [_MOVE]),
        (_COMPOSE, b"x-a: &a [%b]\nservices:\n  db: {volumes: *a}\n  b: {volumes: *a}" % CANARY),
        words=(b"&a ", b"*a", b"<<: ", b"- ", b"? ", b"!reset ", b"volumes: "),
    ),
    Target(
        "adopt-env-file", lambda data: edit_variables_file(_decode(data), _NEEDLES, bool, (), "A"),
        (b"# a\nexport KEY='%b' # b\r\nURL=\"db://a:%b@db\n\"\nB\n" % (CANARY, CANARY),),
        words=(b"$$", b"${", b" #", b"\\"),
    ),
    Target(
        "adopt-configuration", _fuzz_configuration, (_PRINTED,), words=(b"[", b"://", b"password=")
    ),
    Target(
        "adopt-text-beside", _fuzz_text_beside,
        (b"url: db://me:%b@db/a?b=c\n[login]\npassword = '%b' # d\n" % (CANARY, CANARY),),
        words=(b"://", b"password: ", b"--auth ", b"moved-to-strongroom"),
    ),
    Target(
        "adopt-override", lambda data: render_override(parse_override(_decode(data))),
        (render_override(Adoption("shop", CANARY.decode(), "owner", moves=(_MOVE,))).encode(),),
        words=(b'"healthcheck":[]', b'"entrypoint":[[]]', b"null"),
    ),
)  # fmt: skip
