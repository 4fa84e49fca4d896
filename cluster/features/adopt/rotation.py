"""Advises how to rotate each adopted secret. Pure.

The advice depends on the names of the variables and flags that use the secret. Image names would be
less reliable: derived images have other names than the official images, but the same variables.
Clients use those variables too.

A needless warning does less harm than a lockout. So a secret with several uses gets the most
cautious advice. A secret that is not recognised as a password or token is treated as an encryption
key.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from strongroom.cluster.features.adopt.moves import Insert, Move, secrets_of
from strongroom.cluster.features.adopt.project import Tree, environment_of, mapping
from strongroom.cluster.protocol import read_once


class Rotation(NamedTuple):
    """Advice on how to rotate one secret."""

    secret: str
    kind: str
    """The category of the advice: `key`, `password`, `restart` or `unknown`."""
    advice: str


_ISSUED: Final = (
    r"S3|AWS|MINIO|STORAGE_SECRET|STRIPE|CAPTCHA|API_?(KEY|SECRET)|ACCESS_?KEY|CLIENT_?SECRET"
    r"|CONSUMER|OAUTH|OIDC|WEBHOOK|LICEN[CS]E|SMTP|MAILGUN|SENDGRID"
)
"""Matches the names of credentials, such as API keys, that do not encrypt stored data."""
_KEY_ADVICE: Final = (
    "stored data may depend on it; change it only by the application's own procedure"
)
_RULES: Final = (
    (
        read_once.KEY,
        (
            r"(?!WORDPRESS_\w+_SALT)"
            r".*(CRYPT|CIPHER|FERNET|KMS|_SSE_|SALT|PEPPER|PASSPHRASE|(RESTIC|KOPIA|BACKUP)_PASS)"
            r"|(?!WORDPRESS_|.*(S3|AWS|MINIO|STORAGE_SECRET|STRIPE|CAPTCHA))"
            r".*(MASTER_?KEY|APP_KEY|APP_SECRET|SECRET_KEY)"
        ),
        _KEY_ADVICE,
    ),
    (
        read_once.PASSWORD,
        (
            r"(?!MINIO_|.*(REDIS|VALKEY))"
            r".*(POSTGRES|^PG|MYSQL|MONGO|DB|DATABASE|NEO4J|ELASTIC|RABBITMQ|SA_|ADMIN|ROOT|SUPERUSER)"
            r".*(PASS|PW|AUTH$)|.*(BOOTSTRAP|_INIT)|(POSTGRES|MYSQL|MARIADB|MONGODB).*://"
        ),
        "read only once; change it in the database or account (or use a hook), rotate, and restart",
    ),
    (
        "restart",
        r".*REQUIREPASS$|MINIO_ROOT_PASSWORD|WORDPRESS_\w*(_SALT|(AUTH|_IN|NONCE)_KEY)",
        "read at every start; rotate, and restart",
    ),
    (read_once.KEY, rf"(?!.*({_ISSUED})).*(KEY|SECRET)S?(_[0-9]+)?(_+FILE)?$", _KEY_ADVICE),
    (
        "unknown",
        rf".*(PASS|PW|TOKEN|AUTH|BEARER|://|{_ISSUED})|_[AP]$",
        "use not known; if it encrypts no data, change it where it is checked, rotate, and restart",
    ),
    (read_once.KEY, r"", _KEY_ADVICE),
)


def list_rotations(configuration: Tree, moves: Sequence[Move]) -> Iterator[Rotation]:
    """Yield the rotation advice for each secret, sorted by name."""
    uses = defaultdict(list)
    for move in moves:
        for secret, use in _find_uses(mapping(configuration, "services", move.service), move):
            uses[secret].append(use.upper().replace("-", "_"))
    for secret in sorted(uses):
        yield next(
            Rotation(secret, kind, advice)
            for kind, pattern, advice in _RULES
            if any(re.match(pattern, use) for use in uses[secret])
        )


def _find_uses(service: Tree, move: Move) -> Iterator[tuple[str, str]]:
    """Yield a (secret name, hint) pair for each place where a service uses a secret.

    The hint is the variable name, flag or URL scheme at that place.
    """
    for key, secrets in move.secrets_by_key().items():
        yield from ((secret, key) for secret in secrets)
    for variable in move.variables:
        if variable.source:
            yield from ((secret, variable.source) for secret in secrets_of([variable.text]))
    for file in move.files:
        for name, value in environment_of(service).items():
            if value == f"{move.directory}/{file.target}":
                yield file.secret, name
    words = (*move.words("entrypoint"), *move.words("command"))
    command = tuple(part for word in words for part in word)
    for text in (command, *(variable.text for variable in move.variables)):
        for before, part in pairwise(text):
            if isinstance(before, str) and isinstance(part, Insert):
                found = re.search(r"([\w+]+://)[^\s/]*$|([\w-]+)\W*$", before)
                yield part.secret, (found[1] or found[2]) if found else ""
