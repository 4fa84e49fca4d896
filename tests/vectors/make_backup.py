"""Creates a backup for later releases to test with: `python -m tests.vectors.make_backup 0.3.0`.

Run it once for each release with a new store or backup format, and never regenerate the result. It
writes a full backup of the data of `make_data_dir`, an increment, and the keys that open both.
"""

import asyncio
import json
import sys
import tempfile
from pathlib import Path

from strongroom.cluster.backup.creating import Base, RecoveryKeys
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.backup.reading import digest_of, read_cover
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.admin import InitRequest
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.ids import Revision
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.vectors.make_data_dir import DOMAIN, HERE, MADE_AT, VALUES, StoreFiller
from tests.vectors.stores import ShiftedClock, build_config


async def create_backups(base: Path) -> tuple[bytes, bytes, dict[str, object]]:
    """Create a sample cluster, and return a full backup, an incremental backup and a dictionary.

    The dictionary has the keys that decrypt the backups, and the sample secrets' values.
    """
    entropy = Entropy()
    life = Lifecycle(build_config(base), ShiftedClock(MADE_AT.timestamp()), entropy)
    try:
        unlock_key = life.new_unlock_key()
        await life.init(
            InitRequest(
                unlock_key=unlock_key,
                engine="sqlite",
                trust_domain=DOMAIN,
                operator="ada",
                csr=make_csr(new_key()),
            )
        )
        manager = life.serving()
        maker = StoreFiller(manager)
        await maker.fill()
        key = RecoveryKey.generate(entropy)
        requests = manager.cases.requests
        await RecoveryKeys(requests).create(
            maker.context(),
            RecoveryKeyDraft(public_key=key.public_key, proof_key=key.proof_key.reveal()),
        )
        backups = manager.applications.backups
        ada = maker.context().principal
        whole = b"".join([part async for part in await backups.create(ada)])
        await manager.cases.secrets.remove(maker.context(), "token")
        await manager.cases.secrets.create(maker.context(), "new", {}, SecretBytes(b"later"))
        path = base / "whole"
        path.write_bytes(whole)
        continued = Base(Revision.parse(read_cover(path).head.revision), digest_of(path))
        increment = b"".join([part async for part in await backups.create(ada, base=continued)])
    finally:
        await life.stop()
    return (
        whole,
        increment,
        {
            "source": "made by the project; test-only keys; every later release opens it",
            "unlock_key": unlock_key,
            "recovery_key": key.text().reveal().decode(),
            "trust_domain": DOMAIN,
            "values": {name: [value.hex() for value in values] for name, values in VALUES.items()},
        },
    )


def main() -> None:
    """Write sample backups and their keys to files named after the version on the command line."""
    (version,) = sys.argv[1:]
    name = f"backup_v{version.replace('.', '_')}"
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        whole, increment, known = asyncio.run(create_backups(Path(directory)))
    (HERE / f"{name}_whole.bin").write_bytes(whole)
    (HERE / f"{name}.bin").write_bytes(increment)
    (HERE / f"{name}.json").write_text(json.dumps(known, indent=2) + "\n")


if __name__ == "__main__":
    main()
