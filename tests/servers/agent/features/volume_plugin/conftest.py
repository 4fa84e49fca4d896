import pytest

from strongroom.agent.features.volume_plugin import plugin


@pytest.fixture(autouse=True)
def _short_engine_stop(monkeypatch):
    """Shorten the agent's wait for Docker at shutdown, because many tests run without Docker."""
    monkeypatch.setattr(plugin, "ENGINE_STOP_S", 0.05)
