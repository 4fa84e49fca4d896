"""Generates SSH private keys, and derives the public keys of generated private keys.

SSH keys need a separate generator, because OpenSSH accepts PKCS#8 for RSA keys but requires the
OpenSSH format (PROTOCOL.key) for Ed25519 keys.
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
    """Return the `authorized_keys` line (public key) for the OpenSSH private key `generated`."""
    public_key = serialization.load_ssh_private_key(generated.reveal(), None).public_key()
    return public_key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def derive_pem_public_key(generated: SecretBytes) -> str:
    """Return the public key (SubjectPublicKeyInfo PEM) of the PKCS#8 private key `generated`.

    The private key is not validated, so pass only a key that this process generated.
    """
    # Validating an RSA key takes long, and tells nothing new about our own.
    key = serialization.load_pem_private_key(
        generated.reveal(), None, unsafe_skip_rsa_key_validation=True
    )
    pem = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return pem.decode().rstrip()
