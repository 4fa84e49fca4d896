"""A damaged copy of a backup is told from a backup that was wrong when it was written."""

import pytest

from strongroom.cluster.protocol.errors import IntegrityError
from tests.unit.backup.lab import BackupLab, verified


async def test_damage_anywhere_advises_another_copy(lab: BackupLab) -> None:
    await lab.trim_audit()
    path = await lab.create()
    content = path.read_bytes()
    for at in range(8, len(content), 199):
        path.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
        with pytest.raises(IntegrityError, match="use another copy of it"):
            verified(path, lab.founded.unlock_key)
