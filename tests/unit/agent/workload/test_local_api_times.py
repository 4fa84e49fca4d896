"""The socket reports when a file was written, even if it was later touched for file watchers."""

import os
from contextlib import closing
from datetime import UTC, datetime

import pytest

from strongroom.agent.workload.local_api import LocalApi
from tests.harness.host.mounts import unmount_afterwards
from tests.unit.agent.mounts.rendering_node import Node, build_db_file, build_red_service

pytestmark = pytest.mark.needs_root

WRITTEN = datetime(2020, 1, 1, tzinfo=UTC)


def test_touching_a_secret_file_does_not_change_its_reported_delivery_time(tmp_path):
    node = Node(tmp_path)
    with unmount_afterwards(tmp_path), closing(node.table):
        assert node.apply(build_red_service(build_db_file(1)), s11=b"old") == ""
        assert node.apply(build_red_service(build_db_file(2)), s12=b"new") == ""
        # The socket reports whole seconds, and this test takes less than one.
        os.utime(node.table.mount_of("id-red").files / "pw", (0, WRITTEN.timestamp()))
        for now_s in range(100):
            node.table.sweep(now_s)
        api = LocalApi(node.config, node.table, may_serve=lambda _file: True)
        assert api.written_at("id-red", build_db_file(2)) == WRITTEN
