"""Unpacks the data directory that a release wrote."""

import zipfile
from pathlib import Path

HERE = Path(__file__).parent


def unpack_data_dir(version: str, data_dir: Path) -> None:
    data_dir.mkdir(mode=0o700, exist_ok=True)
    with zipfile.ZipFile(HERE / f"{version}.bin") as packed:
        packed.extractall(data_dir)
    for path in data_dir.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)
