"""Builders of agent sessions and of the manager's messages, for the session tests."""

from strongroom.agent.session import effects
from strongroom.agent.session.session import Session
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import (
    FileSpec,
    Inserted,
    RevisionPair,
    ServiceAssignment,
    VersionKey,
)
from tests.harness.fakes.scripted_peer import NODE_ID, make_version_value
from tests.harness.fakes.session_driver import FACTS, KEYS

RED, BLUE = "id-red", "id-blue"


def build_file(name: str, version: int, target: str = "", **more) -> FileSpec:
    return FileSpec(target or name, name, name, version, None, None, 0o400, False, **more)


def build_template(version: int) -> FileSpec:
    return build_file(
        "conf", 1, config=True, template=(Inserted("db", "db", version, False, None),)
    )


def build_service(*files: FileSpec, spec_number: int = 1, **more) -> ServiceAssignment:
    return ServiceAssignment("id", "web", 20_001, 20_001, spec_number, files, **more)


def build_session(highest: RevisionPair | None = None) -> Session:
    return Session(FACTS, highest, (), None, lambda: 0.5)


def build_revision(number: int, counter: int = 1, unique: str = "first") -> RevisionPair:
    return RevisionPair(counter, unique, number)


def build_welcome(lease_s: float = 60.0) -> wire.Welcome:
    addresses, suite = (("m:1",), ("m:2",)), EnvelopeSuite.X25519
    return wire.Welcome(wire.FORMAT, "s", "m1", lease_s, *addresses, suite)


def open_session(session: Session, link: int = 1) -> Session:
    session.on_connected(link, 0.0)
    session.on_message(link, build_welcome(), 0.0)
    return session


def list_types(todo: list[effects.Effect]) -> list[type]:
    return [type(effect) for effect in todo]


def seal_values(*pairs: tuple[str, int]) -> wire.Values:
    recipient = Recipient.choose(KEYS.public_keys(), NODE_ID, "s")
    keys = [VersionKey(*pair) for pair in pairs]
    return recipient.seal([(key, SecretBytes(make_version_value(key))) for key in keys], Entropy())
