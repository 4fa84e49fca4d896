"""Unpacks the data directory that a release wrote."""

import json
import zipfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
MADE_AT = datetime(2025, 1, 1, tzinfo=UTC)
"""The date at which the clock stood when the data directories and backups were written."""
LATER_S = MADE_AT.timestamp() + 600


def unpack_data_dir(version: str, data_dir: Path) -> None:
    data_dir.mkdir(mode=0o700, exist_ok=True)
    with zipfile.ZipFile(HERE / f"{version}.bin") as packed:
        packed.extractall(data_dir)
    for path in data_dir.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)


VERSIONS = sorted(path.stem for path in HERE.glob("data_dir_v*.json"))


def load_known_contents(version: str) -> dict[str, Any]:
    return dict(json.loads((HERE / f"{version}.json").read_text()))
