"""Tests the agent's reports of which services are in use while it has two manager connections."""

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.monitoring.use import PERIOD_S, UseReports
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol.wire import ServiceAssignment, Use, UseReport, UseRequest


def test_each_manager_connection_has_its_own_subscription_to_service_usage_reports(tmp_path):
    with TemporaryDirectory(dir="/dev/shm") as root:
        config = AgentConfig(tmp_path, tmp_path, MountKind.GIVEN, Path(root), unisolated=True)
        with closing(MountTable(config)) as table:
            table.apply([ServiceAssignment("id", "web", 1, 1, 1, ())], {}, NodeKeys.generate("n1"))
            uses = {"web": Use.RUNNING}
            reports = UseReports(config, table, lambda _: (), uses.get)
            assert reports.respond(1, UseRequest(5, ("id",)), 0).uses == {"id": Use.RUNNING}
            reports.respond(2, UseRequest(1, ()), 0)
            assert reports.report(1, PERIOD_S) is None
            uses["web"] = Use.IDLE
            assert reports.report(1, 2 * PERIOD_S) == UseReport(5, {"id": Use.IDLE})
