"""Shows that service logs leak if authorization or redaction is disabled."""

from pathlib import Path

import pytest

from strongroom.agent.features.service_logs import logs as agent_logs
from strongroom.cluster.control import requests
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.processes.attacks.controls.allowing import allow
from tests.servers.agent.features.service_logs.keepers import (
    build_line,
    list_texts,
    run_log_service,
    serve_fake_keeper,
)
from tests.unit.control.lab import AUDITOR, ControlLab
from tests.unit.features.service_logs.logging_service import (
    LoggingService,
    list_log_texts,
    read_logs,
)


@pytest.mark.control("T-54", without="cluster/control/policy.py::authorize")
async def test_auditor_cannot_read_service_logs(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = LoggingService(lab)
    await stage.set_up()
    with pytest.raises(PermissionDenied):
        await read_logs(stage, principal=AUDITOR)
    monkeypatch.setattr(requests, "authorize", allow)
    assert list_log_texts(await read_logs(stage, principal=AUDITOR)) == ["said on n2", "said on n1"]


@pytest.mark.control("T-54", without="agent/programs/log_keeper.py::redacted")
async def test_agent_redacts_secret_values_in_service_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_log_service(tmp_path) as node:
        with serve_fake_keeper(
            node.logs_dir / "1.sock", build_line(node.now() - 1, "it is hunter22")
        ):
            assert list_texts(await node.request_logs()) == ["it is [redacted]"]
            monkeypatch.setattr(agent_logs, "redacted", lambda text, _patterns: text)
            assert list_texts(await node.request_logs()) == ["it is hunter22"]
