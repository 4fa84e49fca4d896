"""Shows that logs, metrics and events leak secrets or names if a protection is disabled."""

import io
from collections.abc import Callable

import pytest
import structlog
from cryptography import x509

from strongroom.agent.programs.log_keeper import patterns_of, redacted
from strongroom.cluster.control import callers
from strongroom.cluster.features.events.operations import Event, Events
from strongroom.cluster.features.metrics import counters as metrics
from strongroom.cluster.features.metrics.counters import Metrics
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import InvalidRequest, Unauthenticated
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.protocol.ids import TokenId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from tests.unit.control.lab import DEPLOYER, TRUST_DOMAIN
from tests.unit.dispatcher.lab import DispatchLab
from tests.unit.features.events.reading import get_current_revision, read_events, summarise_events

CANARY = "canary-7f3a"


def format_log_line(value: object) -> str:
    """Return the JSON log line of an event that has `value` as a field."""
    text = io.StringIO()
    log = structlog.wrap_logger(
        structlog.PrintLogger(text), processors=[structlog.processors.JSONRenderer()]
    )
    log.info("secret.stored", value=value)
    return text.getvalue()


@pytest.mark.parametrize(
    "tell", [format_log_line, repr, str, lambda value: f"{value}", lambda value: f"no: {[value]!r}"]
)
@pytest.mark.control("T-18", without="cluster/protocol/secret_bytes.py::SecretBytes")
def test_secret_bytes_are_hidden_in_logs_repr_and_str(tell: Callable[[object], str]) -> None:
    assert CANARY not in tell(SecretBytes(CANARY.encode()))
    assert CANARY in tell(CANARY.encode())


@pytest.mark.control("T-49", without="cluster/protocol/secret_bytes.py::SecretBytes")
@pytest.mark.parametrize(
    "tell", [format_log_line, repr, lambda taken: str(ValueError(taken)), lambda taken: f"{taken}"]
)
def test_token_and_unlock_key_are_hidden_in_logs_and_errors(
    tell: Callable[[object], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    secret = SecretBytes(CANARY.ljust(32, "x").encode())
    token_text = JoinToken("0" * 64, TokenId("a" * 26), secret).format()

    def format_credentials() -> str:
        key = UnlockKey.parse(UnlockKey(secret).text())
        token = JoinToken.parse(token_text)
        assert key.key == token.secret == secret
        return "".join(tell(credential) for credential in (key, [token], token, token.secret))

    needles = {CANARY, token_text.rpartition("-")[2], UnlockKey(secret).text().reveal().decode()}
    found = format_credentials()
    assert "<redacted>" in found
    assert [needle for needle in needles if needle in found] == []
    monkeypatch.setattr(SecretBytes, "__repr__", lambda self: repr(self.reveal()))
    monkeypatch.setattr(SecretBytes, "__str__", lambda self: repr(self.reveal()))
    assert format_credentials().count(CANARY) == 2, "the unlock key and the token's secret"


@pytest.mark.control("T-45", without="cluster/features/metrics/counters.py::Metrics")
def test_unknown_http_method_does_not_become_metric_label(monkeypatch: pytest.MonkeyPatch) -> None:
    def scraped() -> bytes:
        counted = Metrics()
        counted.request("join", CANARY, "/v1/join", 405, 0.0)
        return counted.render()

    assert CANARY.encode() not in scraped()
    monkeypatch.setattr(metrics, "METHODS", metrics.METHODS | {CANARY})
    assert CANARY.encode() in scraped()


@pytest.mark.control("T-50", without="cluster/features/events/operations.py::Events")
async def test_deployer_gets_no_events_of_other_teams(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    events, since = Events(lab.requests), get_current_revision(lab)
    await lab.create_secret("theirs", team="blue")
    assert summarise_events(await read_events(events, since, DEPLOYER)) == []
    monkeypatch.setattr(Event, "visible_to", lambda *_: True)
    assert ("secret", "create", "theirs") in summarise_events(
        await read_events(events, since, DEPLOYER)
    )


@pytest.mark.control("T-44", without="cluster/control/callers.py::principal_of")
async def test_certificate_of_manager_being_removed_is_refused(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.write(
        ManagerRecord(
            id="m2", name="second", state=ManagerState.REMOVING, api_address="h:1",
            join_address="h:2", joined_at=0.0, serials=("1",),
        )
    )  # fmt: skip
    itself = Caller(SpiffeId(TRUST_DOMAIN, Kind.MANAGER, "m2"), 1, "f", 9e9)
    with pytest.raises(Unauthenticated):
        callers.principal_of(itself, lab.view)
    monkeypatch.setattr(callers, "ManagerState", _RemovingCountsAsActive)
    assert callers.principal_of(itself, lab.view).name == str(itself.identity)


class _RemovingCountsAsActive:
    """Replaces `ManagerState`, so that a manager that is being removed counts as active."""

    ACTIVE = ManagerState.REMOVING
    PENDING = ManagerState.PENDING
    REMOVING = None
    REMOVED = None


@pytest.mark.control("T-48", without="cluster/pki/csr.py::check_csr")
def test_csr_with_invalid_signature_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a caller could get a certificate for somebody else's public key."""
    own = csr.make_csr(csr.new_key())
    forged = own[:-1] + bytes([own[-1] ^ 1])
    with pytest.raises(InvalidRequest):
        csr.check_csr(forged)
    load = x509.load_der_x509_csr

    class UnverifiedCsr:
        def __init__(self, der: bytes) -> None:
            self._request = load(der)
            self.is_signature_valid = True

        def public_key(self) -> object:
            return self._request.public_key()

    class X509:
        load_der_x509_csr = UnverifiedCsr

    monkeypatch.setattr(csr, "x509", X509)
    assert csr.public_key_digest(csr.check_csr(forged))


@pytest.mark.control("T-54", without="agent/programs/log_keeper.py::redacted")
def test_secret_value_is_redacted_from_service_output() -> None:
    line = b"connecting with " + CANARY.encode()
    assert CANARY.encode() not in redacted(line, patterns_of([CANARY.encode()]))
    assert CANARY.encode() in redacted(line, ())
