"""Public keys for signing images, as ssh-keygen and cosign write them."""

import base64
import subprocess

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from strongroom.cluster.pki.signing_keys import parse_signing_key
from strongroom.cluster.protocol.errors import MalformedSigningKey
from tests.harness.clients.signing import VECTORS, SshSigner, require_ssh_keygen

PEM = VECTORS["cosign"]["public_key"]
LINE = VECTORS["ssh"]["ed25519"]["public_key"]


def encode_openssh(key):
    return key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)


def encode_pem(key):
    return key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


@pytest.mark.parametrize(
    ("kind", "bits", "algorithm"),
    [("ed25519", None, "ed25519"), ("ecdsa", 384, "ecdsa-p384"), ("rsa", 2048, "rsa-2048")],
)
def test_key_fingerprint_matches_the_output_of_ssh_keygen(tmp_path, kind, bits, algorithm):
    signer = SshSigner(tmp_path / "key", kind, bits=bits)
    key = parse_signing_key(signer.public_key)
    assert key.fingerprint == signer.fingerprint
    assert key.algorithm == algorithm
    assert key.text.split() == signer.public_key.split()[:2]


def test_pem_and_openssh_forms_parse_to_same_key(tmp_path):
    (tmp_path / "cosign.pub").write_text(PEM)
    convert = [require_ssh_keygen(), "-i", "-m", "PKCS8", "-f", tmp_path / "cosign.pub"]
    line = subprocess.run(convert, capture_output=True, text=True, check=True).stdout
    key = parse_signing_key(PEM)
    for text in (line, f"\ufeff {line.strip()} Jürgen's key\r\n", PEM.replace("\n", "\r\n")):
        assert parse_signing_key(text) == key


def test_private_key_is_refused_without_being_echoed(tmp_path):
    signer = SshSigner(tmp_path / "key")
    private = signer.path.read_text()
    for text in (private, signer.public_key + private, private + "x" * 20_000):
        with pytest.raises(MalformedSigningKey, match="this is a private key") as refusal:
            parse_signing_key(text)
        assert not any(line in str(refusal.value) for line in private.splitlines())


def test_a_short_rsa_key_is_refused(tmp_path):
    with pytest.raises(MalformedSigningKey, match="2,048"):
        parse_signing_key(SshSigner(tmp_path / "key", "rsa", bits=1024).public_key)


@pytest.mark.parametrize(
    "point",
    [
        "00" * 32,
        "01" + "00" * 31,
        "ec" + "ff" * 30 + "7f",
        "ee" + "ff" * 30 + "7f",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
    ],
)
def test_an_ed25519_key_for_which_anybody_can_sign_is_refused(point):
    key = ed25519.Ed25519PublicKey.from_public_bytes(bytes.fromhex(point))

    def accepts_a_constant_signature(message):
        try:
            key.verify(b"\x01" + bytes(63), message)
        except InvalidSignature:
            return False
        return True

    assert any(accepts_a_constant_signature(bytes([number])) for number in range(100))
    with pytest.raises(MalformedSigningKey, match="weak"):
        parse_signing_key(encode_openssh(key))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "not a public key"),
        ("\ud800", "not a public key"),
        (LINE[:40], "not a public key"),
        (LINE.replace("ssh-ed25519", "ssh-rsa"), "not a public key"),
        (f'command="x" {LINE}', "not a public key"),
        (LINE.strip() + "x" * 17_000, "not a public key"),
        (PEM + PEM, "not a public key"),
        (LINE + LINE, "one public key at a time"),
        (f"ssh-dss {base64.b64encode(b'x').decode()}", "cannot sign images"),
        (LINE.replace("ssh-ed25519", "sk-ssh-ed25519@openssh.com"), "cannot sign images"),
        (LINE.replace("ssh-ed25519", "ssh-ed25519-cert-v01@openssh.com"), "cannot sign images"),
        (encode_pem(ec.generate_private_key(ec.SECP256K1()).public_key()), "P-256"),
        (encode_pem(ed25519.Ed25519PrivateKey.generate().public_key()), "P-256"),
        (encode_openssh(rsa.RSAPublicNumbers(2**64 + 1, 2**2047 + 1).public_key()), "exponent"),
    ],
    ids=range(14),
)
def test_malformed_or_unsupported_key_is_refused_with_reason(text, message):
    with pytest.raises(MalformedSigningKey, match=message):
        parse_signing_key(text)
