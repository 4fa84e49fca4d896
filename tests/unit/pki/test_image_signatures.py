"""Tests the verification of container image signatures.

ssh-keygen signs during the tests, and cosign's signatures come from tests/vectors.
tests/processes/e2e/test_image_commands.py runs cosign itself.
"""

import base64
import json

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from strongroom.cluster.pki import cosign_bundle, ssh_signature
from strongroom.cluster.pki.audit_statement import encode_for_dsse
from strongroom.cluster.pki.image_signatures import MAX_DIGESTS, verify_signature
from strongroom.cluster.pki.signing_keys import parse_signing_key
from strongroom.cluster.protocol.errors import ForeignSignature, MalformedSignature
from tests.harness.clients.signing import VECTORS, SshSigner, make_digest

pytestmark = pytest.mark.threat("T-124")

GOOD, EVIL = VECTORS["digest"], make_digest("evil")
COSIGN = VECTORS["cosign"]
BUNDLE = COSIGN["bundle"]
COSIGN_KEY = parse_signing_key(COSIGN["public_key"])
SSH_KEYS = [parse_signing_key(vector["public_key"]) for vector in VECTORS["ssh"].values()]
KEYS = [*SSH_KEYS, COSIGN_KEY]
STATEMENT = json.loads(base64.b64decode(json.loads(BUNDLE)["dsseEnvelope"]["payload"]))


@pytest.fixture(scope="module")
def signer(tmp_path_factory):
    return SshSigner(tmp_path_factory.mktemp("signer") / "key")


def verify_with(signer, document):
    return verify_signature(document, [*KEYS, parse_signing_key(signer.public_key)])


def change_bundle(envelope=(), **fields):
    bundle = json.loads(BUNDLE)
    bundle["dsseEnvelope"].update(envelope)
    return json.dumps({**bundle, **fields})


def encode(data):
    return base64.b64encode(data).decode()


@pytest.mark.parametrize("hash_name", ["sha256", "sha512"])
@pytest.mark.parametrize(
    ("kind", "bits"),
    [("ed25519", None), ("ecdsa", 256), ("ecdsa", 384), ("ecdsa", 521), ("rsa", 2048)],
)
def test_verifying_an_ssh_signature_returns_the_signing_key_and_image_digests(
    tmp_path, kind, bits, hash_name
):
    signer = SshSigner(tmp_path / "key", kind, bits=bits)
    text = f"{EVIL} localhost:5000/shop/db@{GOOD}\r\n{GOOD}\n"
    document = signer.sign_text(text, "-n", "strongroom-image", "-O", f"hashalg={hash_name}")
    found = verify_with(signer, document)
    assert found.format == "ssh"
    assert found.key.fingerprint == signer.fingerprint
    assert found.digests == tuple(sorted([GOOD, EVIL]))
    assert found.names == ("localhost:5000/shop/db",)
    with pytest.raises(ForeignSignature):
        verify_signature(document, KEYS)
    with pytest.raises(MalformedSignature, match="changed after signing"):
        verify_with(signer, document.replace(EVIL, make_digest("other")))


def test_verifying_a_cosign_bundle_returns_the_signing_key_and_image_digest():
    found = verify_signature(BUNDLE, KEYS)
    assert found.format == "cosign"
    assert found.key == COSIGN_KEY
    assert found.digests == (GOOD,)
    with pytest.raises(ForeignSignature):
        verify_signature(BUNDLE, SSH_KEYS)


def test_cosign_bundle_verifies_without_its_key_hint():
    without_hint = change_bundle(verificationMaterial={"publicKey": {}})
    assert verify_signature(without_hint, KEYS).key == COSIGN_KEY


@pytest.mark.control("T-124", without="cluster/pki/ssh_signature.py::_verify")
def test_a_signature_cannot_be_moved_to_another_image(monkeypatch):
    forged = VECTORS["ssh"]["ed25519"]["document"].replace(GOOD, EVIL)
    with pytest.raises(MalformedSignature):
        verify_signature(forged, KEYS)
    monkeypatch.setattr(ssh_signature, "_verify", lambda *_: None)
    assert verify_signature(forged, KEYS).digests == (EVIL,)


@pytest.mark.control("T-124", without="cluster/pki/cosign_bundle.py::_check_statement_types")
def test_cosign_attestation_is_not_accepted_as_image_signature(monkeypatch):
    with pytest.raises(MalformedSignature, match="attestation"):
        verify_signature(COSIGN["attestation"], KEYS)
    monkeypatch.setattr(cosign_bundle, "_check_statement_types", lambda _: None)
    assert verify_signature(COSIGN["attestation"], KEYS).digests == (GOOD,)


EVIL_PAYLOAD = encode(json.dumps(STATEMENT).replace(GOOD[7:], EVIL[7:]).encode())
BAD_DOCUMENTS = {
    "other image": (change_bundle({"payload": EVIL_PAYLOAD}), "changed after signing"),
    "empty signature": (change_bundle({"signatures": [{"sig": ""}]}), "changed after signing"),
    "no signature": (change_bundle({"signatures": []}), "not one whole cosign bundle"),
    "payload type": (change_bundle({"payloadType": "text/plain"}), "payload type"),
    "media type": (change_bundle(mediaType="application/json"), "media type"),
    "keyless": (change_bundle(verificationMaterial={"certificate": {"rawBytes": ""}}), "keyless"),
    "field twice": (BUNDLE.replace('{"payload":', '{"payload":"","payload":'), "twice"),
    "two bundles": (f"{BUNDLE}\n{BUNDLE}", "not one whole cosign bundle"),
    "cut": (BUNDLE[:-9], "not one whole cosign bundle"),
    "signed file": (COSIGN["signed_file"], "signs a file"),
    "legacy payload": (COSIGN["legacy_payload"], "cosign 2"),
    "legacy signature": (COSIGN["legacy_signature"], "cosign 2"),
    "public key": (COSIGN["public_key"], "not a signature"),
    "too large": (BUNDLE + " " * 65_536, "at most 65,536 bytes"),
    "empty": ("", "not a signature"),
}  # fmt: skip


@pytest.mark.parametrize("name", BAD_DOCUMENTS)
def test_malformed_signature_file_is_refused_with_the_reason(name):
    document, message = BAD_DOCUMENTS[name]
    with pytest.raises(MalformedSignature, match=message):
        verify_signature(document, KEYS)


@pytest.mark.parametrize(
    ("payload", "message"),
    [
        (json.dumps({**STATEMENT, "subject": []}), "names no image"),
        (json.dumps({**STATEMENT, "subject": [{"digest": {"sha1": "0" * 40}}]}), "names no image"),
        (json.dumps({**STATEMENT, "_type": "other"}), "unknown type"),
        (json.dumps({**STATEMENT, "predicateType": "other"}), "attestation"),
        ('{"predicateType": "other", ' + json.dumps(STATEMENT)[1:], "twice"),
    ],
    ids=["no subject", "sha1", "type", "predicate", "field twice"],
)
def test_malformed_cosign_statement_is_refused_despite_valid_signature(payload, message):
    private = ec.generate_private_key(ec.SECP256R1())
    public = private.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )

    def verify_signed(text):
        signed = encode_for_dsse(cosign_bundle.PAYLOAD_TYPE, text.encode())
        signature = {"sig": encode(private.sign(signed, ec.ECDSA(hashes.SHA256())))}
        bundle = change_bundle({"payload": encode(text.encode()), "signatures": [signature]})
        return verify_signature(bundle, [parse_signing_key(public)])

    assert verify_signed(json.dumps(STATEMENT)).digests == (GOOD,)
    with pytest.raises(MalformedSignature, match=message):
        verify_signed(payload)


def test_ssh_signature_with_wrong_namespace_or_content_is_refused(signer):
    whole = signer.sign(GOOD)
    for document, message in (
        (signer.sign(GOOD, namespace="git"), "another purpose"),
        (signer.sign(GOOD, namespace="file"), "another purpose"),
        (signer.sign("postgres:17"), "not a list of digests"),
        (signer.sign(f"do not run {GOOD}"), "not a list of digests"),
        (signer.sign(GOOD.upper()), "not a list of digests"),
        (signer.sign(f"\x1b[2J@{GOOD}"), "not a list of digests"),
        (signer.sign(*(make_digest(str(n)) for n in range(MAX_DIGESTS + 1))), "at most 32"),
        (whole.removeprefix(f"{GOOD}\n"), "list of digests is missing"),
        (f"{EVIL}\n{whole}", "changed after signing"),
        (f"{whole}{EVIL}\n", "must end after"),
        (whole + whole, "must end after"),
        (whole[:-40], "must end after"),
        (signer.path.read_text(), "this is a private key"),
    ):
        with pytest.raises(MalformedSignature, match=message):
            verify_with(signer, document)
    most = signer.sign(*(make_digest(str(number)) for number in range(MAX_DIGESTS)))
    assert len(verify_with(signer, most).digests) == MAX_DIGESTS
