"""The error for a backup file that was damaged after writing advises using another copy."""

import pytest

from strongroom.cluster.protocol.errors import IntegrityError
from tests.unit.backup.lab import BackupLab, verify_backup


async def test_error_for_a_flipped_bit_advises_another_copy_of_the_backup(lab: BackupLab) -> None:
    await lab.trim_audit()
    path = await lab.create()
    content = path.read_bytes()
    for at in range(8, len(content), 199):
        path.write_bytes(content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
        with pytest.raises(IntegrityError, match="use another copy of it"):
            verify_backup(path, lab.founded.unlock_key)
