"""Serves the agent's Prometheus metrics on a loopback address.

This optional feature does not depend on any other feature.
"""

from collections.abc import Callable

from strongroom.agent.config import loopback
from strongroom.agent.counters import AgentState, Counters
from strongroom.agent.feature_interfaces import Listener


def build_listener(
    address: str, counters: Counters, read_state: Callable[[], AgentState]
) -> Listener:
    """Return the listener for `/metrics` at a loopback HOST:PORT."""
    from strongroom.agent.features.metrics.exposition import CONTENT_TYPE, render
    from strongroom.agent.features.metrics.listener import MetricsListener

    return MetricsListener(loopback(address), CONTENT_TYPE, lambda: render(counters, read_state()))
