"""Writes the public half of a generated key, and generates keys in OpenSSH's format.

OpenSSH loads an RSA key in PKCS#8, but an Ed25519 key only in its own format (PROTOCOL.key).
"""

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat

from strongroom.cluster.protocol.secret_bytes import SecretBytes


def generate_ssh_key() -> SecretBytes:
    """Return a new Ed25519 private key, as `ssh-keygen -t ed25519 -N ''` writes it."""
    key = ed25519.Ed25519PrivateKey.generate()
    return SecretBytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, serialization.NoEncryption())
    )


def derive_ssh_public_key(generated: SecretBytes) -> str:
    """Return the line for `authorized_keys` of a key from `generate_ssh_key`."""
    public_key = serialization.load_ssh_private_key(generated.reveal(), None).public_key()
    return public_key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def derive_pem_public_key(generated: SecretBytes) -> str:
    """Return the SubjectPublicKeyInfo in PEM of a PKCS#8 key that this process just generated."""
    # Validating an RSA key takes long, and tells nothing new about our own.
    key = serialization.load_pem_private_key(
        generated.reveal(), None, unsafe_skip_rsa_key_validation=True
    )
    pem = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return pem.decode().rstrip()
