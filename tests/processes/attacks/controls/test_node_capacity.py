"""Shows that services can exhaust a node's memory if its budget is disabled."""

from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.budget import MemoryBudget
from strongroom.agent.mounts.table import MountTable
from tests.harness.host.mounts import unmount_afterwards
from tests.unit.agent.mounts.sized_services import KIB, apply, build_service, measure_used_bytes

pytestmark = pytest.mark.needs_root


@pytest.mark.threat("T-112")
@pytest.mark.control("T-112", without="agent/mounts/budget.py::MemoryBudget")
def test_services_together_cannot_exceed_node_memory_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fill_node(name: str) -> int:
        with unmount_afterwards(tmp_path / name) as run_dir:
            config = AgentConfig(run_dir=run_dir, budget_bytes=1024 * KIB)
            table = MountTable(config)
            values = {f"{letter}1": bytes(400 * KIB) for letter in "abcd"}
            apply(table, *map(build_service, "abcd"), **values)
            table.close()
            return measure_used_bytes(config)

    assert fill_node("with") <= 1024 * KIB
    monkeypatch.setattr(MemoryBudget, "find_refusal", lambda *_: "")
    assert fill_node("without") > 1024 * KIB
