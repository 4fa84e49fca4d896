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
    """Return an HTTP server for `/metrics` at `address`, which is a loopback HOST:PORT.

    Each response shows `counters` and the current result of `read_state()`.
    """
    from strongroom.agent.features.metrics.exposition import CONTENT_TYPE, render
    from strongroom.agent.features.metrics.listener import MetricsListener

    return MetricsListener(loopback(address), CONTENT_TYPE, lambda: render(counters, read_state()))
