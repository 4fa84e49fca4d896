"""Unpacks the stopped clusters that releases have written with their own programs.

Each has a JSON file, whose `source` says how it came about, and an archive with:

    m1/data         the manager's data directory
    n1/data         the agent's data directory, if there was an agent
    admin           the admin's home directory: contexts, key files and backups
    accepted        the passwords that the rotation hook's server accepts
    shop            a compose project, if one was adopted
    expected.json   the secrets' values, the services' files, and the output of some commands

All data is invented. The archives are never regenerated or deleted.
"""

import functools
import json
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent / "clusters"


@dataclass(frozen=True, slots=True)
class SavedCluster:
    """The description of a stopped cluster."""

    name: str
    source: str
    version: str
    engine: str
    store_format: int
    saved_at: int
    """When it was stopped. Tests set their clock to this time, so that no certificate expires."""
    addresses: dict[str, str]
    """Where the manager listened: `api`, `join` and `peer`."""
    unlock_key: str
    records: dict[str, int]

    def __str__(self) -> str:
        return self.name

    def unpack(self, base: Path) -> dict[str, Any]:
        """Unpack the archive into `base`, and return the content of `expected.json`."""
        with tarfile.open(HERE / f"{self.name}.bin") as archive:
            archive.extraction_filter = lambda member, _: member  # keeps the modes
            archive.extractall(base)  # noqa: S202 (the project wrote it)
        return dict(json.loads((base / "expected.json").read_text()))


@functools.cache
def load_cluster(name: str) -> SavedCluster:
    return SavedCluster(name, **json.loads((HERE / f"{name}.json").read_text()))


def list_clusters(pattern: str = "*", engine: str = "") -> list[SavedCluster]:
    """Return the clusters whose names match `pattern`, optionally only those on one engine."""
    found = (load_cluster(path.stem) for path in sorted(HERE.glob(f"{pattern}.json")))
    return [saved for saved in found if engine in {"", saved.engine}]
