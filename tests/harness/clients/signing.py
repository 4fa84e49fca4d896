"""Creates SSH keys and signs container images with the real `ssh-keygen`."""

import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

VECTORS = json.loads((Path(__file__).parents[2] / "vectors/image_signatures.json").read_text())
"""Public keys and signatures that cosign and ssh-keygen wrote."""

if shutil.which("ssh-keygen") is None:
    # `make tools` unpacked it. On PATH, so that `strongroom image sign` finds it too.
    os.environ["PATH"] += f":{Path(__file__).parents[3] / '.tools/openssh/usr/bin'}"


def make_digest(text: str) -> str:
    """Return a fake image digest derived from `text`."""
    return "sha256:" + hashlib.sha256(text.encode()).hexdigest()


class SshSigner:
    """Creates an SSH key pair at `path` and `path.pub`, and signs images with it."""

    def __init__(
        self, path: Path, kind: str = "ed25519", *, bits: int | None = None, passphrase: str = ""
    ) -> None:
        self.path = path
        self.public_path = path.with_name(path.name + ".pub")
        size = bits or (2048 if kind == "rsa" else None)
        options = ["-b", str(size)] if size else []
        _run_ssh_keygen(
            "-q", "-t", kind, *options, "-N", passphrase, "-C", path.name, "-f", str(path)
        )
        self.public_key = self.public_path.read_text()

    @property
    def fingerprint(self) -> str:
        """The key's fingerprint, as `ssh-keygen -l` prints it."""
        return _run_ssh_keygen("-l", "-f", str(self.public_path)).split()[1]

    def sign(self, *references: str, namespace: str = "strongroom-image") -> str:
        """Sign image references, and return the document that `strongroom image add` reads."""
        return self.sign_text("".join(f"{line}\n" for line in references), "-n", namespace)

    def sign_text(self, text: str, *options: str) -> str:
        """Return `text` followed by its SSH signature."""
        return text + _run_ssh_keygen("-Y", "sign", "-f", str(self.path), *options, given=text)


def require_ssh_keygen() -> str:
    """Return the path of `ssh-keygen`, or skip the test if it is missing."""
    return shutil.which("ssh-keygen") or pytest.skip(
        "no ssh-keygen; `make tools` says how to get it"
    )


def _run_ssh_keygen(*arguments: str, given: str = "") -> str:
    return subprocess.run(
        [require_ssh_keygen(), *arguments],
        input=given.encode(),
        capture_output=True,
        check=True,
        timeout=60,
    ).stdout.decode()
