import pytest

from strongroom.agent.features.volume_plugin import plugin


@pytest.fixture(autouse=True)
def _short_engine_stop(monkeypatch):
    """Many agents here end without an engine."""
    monkeypatch.setattr(plugin, "ENGINE_STOP_S", 0.05)
