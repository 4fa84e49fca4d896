"""A signed audit checkpoint reveals that a manager's data was replaced by an older copy."""

import json
import shutil
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import empty_cluster


@pytest.mark.threat("T-55")
def test_audit_checkpoint_reveals_that_manager_data_was_replaced_by_an_older_copy(tmp_path: Path):
    """An older copy of the data has a shorter but valid audit log, so the log alone reveals
    nothing. A checkpoint, which is a signed record of where the log ended, shows that entries are
    missing.
    """
    with empty_cluster() as cluster:
        manager = cluster.add_manager()
        admin = CommandLine(cluster.base / "admin")
        key_file = admin.home / "unlock.key"
        admin.ok(
            "init", "--engine", cluster.engine, "--trust-domain", "kept.test",
            "--unlock-key-file", str(key_file), "--admin-socket", str(manager.admin_socket),
        )  # fmt: skip
        data, unlock_key = manager.base / "data", key_file.read_text().strip()
        admin.ok("secret", "create", "one", "-", stdin=b"1")
        manager.stop()
        shutil.copytree(data, tmp_path / "earlier")
        manager.start()
        manager.unlock(unlock_key)

        admin.ok("audit", "checkpoint", "--output", "kept.json")
        admin.ok("secret", "create", "two", "-", stdin=b"2")
        assert admin.json("audit", "verify", "--checkpoint", "kept.json")["whole"]
        admin.ok("audit", "export", "audit.jsonl")
        exported = [
            json.loads(line) for line in (admin.home / "audit.jsonl").read_text().splitlines()
        ]
        last = json.loads(
            admin.ok("audit", "verify", "--offline", "--checkpoint", "audit.jsonl.checkpoint",
                     "--format", "json")
        )  # fmt: skip
        stated = {head["chain"]: head["last_link"] for head in last["chains"]}
        assert exported
        assert all(entry["link"] <= stated[entry["chain"]] for entry in exported)

        manager.stop()
        shutil.rmtree(data)
        shutil.copytree(tmp_path / "earlier", data)
        manager.start()
        manager.unlock(unlock_key)
        seen = admin.home / "strongroom" / "seen"
        assert json.loads(admin.run(
            "audit", "verify", "--checkpoint", "kept.json", "--format", "json"
        ).stdout)["whole"] is False  # fmt: skip
        result = admin.run("audit", "verify", "--checkpoint", "kept.json")
        assert result.code == 1, result
        assert "but the signed checkpoint has them" in result.stdout
        # Control: a client without the checkpoint and without cached history detects nothing.
        shutil.rmtree(seen)
        assert admin.json("audit", "verify")["whole"]
