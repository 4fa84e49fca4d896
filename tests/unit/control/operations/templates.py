"""A helper that creates a template config."""

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ControlLab


async def create_template(lab: ControlLab, text: bytes, name: str = "app.conf") -> None:
    await lab.configs.create(lab.context(), name, {}, SecretBytes(text), is_template=True)
