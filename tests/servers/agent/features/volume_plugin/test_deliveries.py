"""What the volume plugin advises when a service lacks files and the agent has no session."""

from types import SimpleNamespace

from websockets.datastructures import Headers
from websockets.exceptions import InvalidStatus
from websockets.http11 import Response

from strongroom.agent.features.volume_plugin.deliveries import Deliveries
from strongroom.agent.session.client import failure_of


def explain_after(error):
    failure = failure_of(error, "m1:7443", SimpleNamespace(join_addresses=["m1:7444"]))
    session = SimpleNamespace(is_synced=False, assigned={})
    deliveries = Deliveries(None, session, lambda _: True, lambda: f"m1:7443: {failure.reason}")
    return deliveries.explain_missing("web")


def test_unlock_is_advised_if_the_managers_port_is_closed():
    assert explain_after(ConnectionRefusedError()).count("`strongroom unlock`") == 1


def test_unlock_is_not_advised_if_a_manager_runs_but_takes_no_session():
    """A manager responds in this way while it migrates its store."""
    advice = explain_after(InvalidStatus(Response(503, "Service Unavailable", Headers())))
    assert "unlock" not in advice
    assert "see `strongroom status`" in advice
