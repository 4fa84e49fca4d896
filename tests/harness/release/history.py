"""Reads what each release shipped, from the repository's history.

Only the previous release's programs run in tests. But installations keep files of any age, such as
systemd units and the volumes of a compose file, and today's release must work with those.
"""

import subprocess
from pathlib import Path
from typing import Final

_REPOSITORY: Final = Path(__file__).resolve().parents[3]

COMMITS: Final = {
    "0.1.0": "74c705ccfadee8ec5819b80f80721353dd7b91f4",
    "0.2.0": "402e434e6913b7629c9a0a38a86eda8ebb064ba9",
    "0.3.0": "6e31c195407fea5c03df11b3284a41810cbf8b58",
    "0.4.0": "e9b62155406fae67644c14be587c95f7d95350cc",
    "0.5.0": "6f64bc6a7ab8f694348609616e9e5365d4a073de",
    "0.6.0": "01b9878f64211c6abd2734a48347ae31c465b79e",
    "0.7.0": "64a77e55f5845e2d477518181bd74a368f1eb8f7",
    "0.8.0": "3485f0fb1668b59f0858ab8467d582525820e08e",
    "0.9.0": "53abc6e1adfbb0cb3aebaf851eff6279a9507fd6",
}
"""The commit of each release, oldest first."""
*_, PREVIOUS_VERSION = COMMITS


def read_released_files(version: str, *paths: str) -> dict[str, bytes]:
    """Return the content of a release's files at or below `paths`, by path."""
    git, commit = ("git", "-C", _REPOSITORY), COMMITS[version]
    names = subprocess.check_output([*git, "ls-tree", "-r", "--name-only", commit, *paths])
    return {
        name: subprocess.check_output([*git, "show", f"{commit}:{name}"])
        for name in names.decode().split()
    }
