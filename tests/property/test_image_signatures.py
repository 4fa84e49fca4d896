"""Tampering with an image signature cannot change which images it approves or who signed it."""

import base64
import contextlib
import json

from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.pki.image_signatures import verify_signature
from strongroom.cluster.pki.signing_keys import parse_signing_key
from strongroom.cluster.protocol.errors import ForeignSignature, MalformedSignature
from tests.harness.clients.signing import VECTORS

BUNDLE = VECTORS["cosign"]["bundle"].encode()
SSH_DOCUMENTS = [vector["document"].encode() for vector in VECTORS["ssh"].values()]
KEYS = [
    parse_signing_key(vector["public_key"])
    for vector in (VECTORS["cosign"], *VECTORS["ssh"].values())
]


def splice(data, content):
    start = data.draw(st.integers(0, len(content)))
    inserted = data.draw(st.binary(max_size=4) | st.text("0123456789abcdef").map(str.encode))
    return content[:start] + inserted + content[start + data.draw(st.integers(0, 4)) :]


def assert_same_or_refused(original, changed):
    expected = verify_signature(original, KEYS)
    with contextlib.suppress(MalformedSignature, ForeignSignature):
        assert verify_signature(changed, KEYS) == expected


@given(st.sampled_from([BUNDLE, *SSH_DOCUMENTS]), st.data())
def test_tampering_with_an_image_signature_cannot_change_the_signer_or_the_approved_images(
    document, data
):
    assert_same_or_refused(document, splice(data, document))


@given(st.sampled_from(SSH_DOCUMENTS), st.data())
def test_tampering_with_ssh_signature_bytes_cannot_change_the_signer_or_the_approved_images(
    document, data
):
    armoured = document.split(b"-----")[2]
    changed = base64.b64encode(splice(data, base64.b64decode(armoured)))
    assert_same_or_refused(document, document.replace(armoured, b"\n%b\n" % changed))


@given(st.sampled_from([BUNDLE, *SSH_DOCUMENTS]), st.binary(min_size=32, max_size=32))
def test_replacing_digest_in_signed_document_approves_no_other_image(document, other):
    signed, wanted = VECTORS["digest"][7:].encode(), other.hex().encode()
    payload = json.loads(BUNDLE)["dsseEnvelope"]["payload"].encode()
    changed = base64.b64encode(base64.b64decode(payload).replace(signed, wanted))
    assert_same_or_refused(document, document.replace(signed, wanted).replace(payload, changed))
