"""Plants fake key and .env files in a checkout, to check that builds do not include them."""

from pathlib import Path

CANARY = b"SRUNLK-1-" + b"stray-key"
NAMES = (".env", "app.env", "unlock.key", "key", "key.txt", "admin.json", "secrets.yml")


def plant_keys(tree: Path) -> list[Path]:
    """Write fake key files with a recognisable value into each directory of `tree`; return them."""
    directories = [tree, *(path for path in tree.rglob("*") if path.is_dir())]
    planted = [place / name for place in directories if not place.is_symlink() for name in NAMES]
    planted = [path for path in planted if not path.exists()]
    for path in planted:
        path.write_bytes(CANARY)
    return planted
